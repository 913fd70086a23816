//! Renders `docs/reference/etcd-flags.md`.

use testkit::reference::{check, code, table};

use super::table::{Class, all};

#[test]
fn the_page_of_the_flags_is_up_to_date() {
    let (mut used, mut refused, mut ignored) = (Vec::new(), Vec::new(), Vec::new());
    for flag in all() {
        let name = format!("`--{}`", flag.name);
        match flag.class {
            Class::Used(meaning) => used.push([name, code(flag.default), meaning.to_owned()]),
            Class::Refused(reason) => refused.push([name, code(flag.default), reason.to_owned()]),
            Class::Ignored => ignored.push(name),
        }
    }
    ignored.sort();
    let text = format!(
        "# etcd's flags\n\n\
         The server takes these flags in [etcd mode](../etcd/etcd-mode.md). The flag `--a-b` is also the variable `ETCD_A_B`, \
         and overrides that variable. `experimental-` may stand before any name.\n\n\
         ## Used\n\n{}\
         ## Refused\n\nThe server does not start with one of these, unless the value is empty or the default.\n\n{}\
         ## Ignored\n\nThese flags tune etcd's internals. One line of the log names those that are set.\n\n{}",
        table(["flag", "default", "meaning"], used),
        table(["flag", "default", "reason"], refused),
        ignored.join(", "),
    );
    check("etcd-flags.md", "raft-node/src/cli/etcd_flags/table.rs", &text);
}
