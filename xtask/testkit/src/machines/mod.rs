//! State machines for the lower layer of the library.
