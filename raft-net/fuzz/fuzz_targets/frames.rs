#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    testkit::with_memory_limit!(raft_net::fuzzing::frames, data);
});
