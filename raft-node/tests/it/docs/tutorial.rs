//! docs/library/tutorial.md against the example that it explains.

const PAGE: &str = include_str!("../../../../docs/library/tutorial.md");
const PROGRAM: &str = include_str!("../../../examples/queue.rs");

#[test]
fn the_page_shows_the_whole_program() {
    let blocks = PAGE.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let (_title, code) = PROGRAM.split_once("\n\n").unwrap();
    assert_eq!(blocks.collect::<Vec<_>>().join("\n"), code);
}
