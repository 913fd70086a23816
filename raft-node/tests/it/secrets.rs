//! Keys stay secret, and text from the network never reaches a terminal raw.
