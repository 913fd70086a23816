#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    raft_node::fuzzing::etcd_members(data);
});
