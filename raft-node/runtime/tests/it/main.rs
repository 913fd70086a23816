//! The default tier: one quick test with real nodes for each wiring of the lower layer.

mod wiring;
