//! Who counts as a member.
