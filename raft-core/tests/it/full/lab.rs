//! The tests of MIT's labs with 20 seeds each.

use crate::simulation::lab::lab_tests;

lab_tests!(20);
