//! Renders `docs/reference/configuration.md` and `configuration-tuning.md`.
//!
//! The keys and their texts are the fields of the structs that serde reads, with their comments. [`keys`] has the defaults.

use testkit::reference::{check, code, read, table};
use toml::Value;

use super::keys::{self, Keys, Setting};

const SOURCE: &str = "the comments and the defaults of the types in raft-node/src/config";
/// The files with the structs.
const FILES: [&str; 5] = [
    "raft-node/src/config/node.rs",
    "raft-node/src/config/etcd.rs",
    "raft-node/src/config/client.rs",
    "raft-node/kv/src/access.rs",
    "raft-net/src/tls/files.rs",
];
/// The sections on the second page.
const TUNING: [&str; 3] = ["raft", "snapshot", "storage"];

struct Field {
    name: String,
    /// Without an `Option` around it.
    type_name: String,
    comment: String,
}

#[test]
fn the_pages_of_the_keys_are_up_to_date() {
    let (node, client) = (keys::of_node(), keys::of_client());
    let (tuning, basic) = fields("NodeToml").into_iter().partition(|field| TUNING.contains(&&*field.name));
    let sections = |fields: Vec<Field>| fields.iter().map(|field| section(field, &node)).collect::<String>();
    let text = format!(
        "# Configuration keys\n\n\
         [Configuration](../server/configuration.md) has a sample file, the variables, and the units of sizes and times. \
         `[raft]`, `[snapshot]` and `[storage]` are under [keys for tuning](configuration-tuning.md).\n\n\
         {}## Client file\n\n{}",
        sections(basic),
        key_table("ClientToml", "", &client),
    );
    check("configuration.md", SOURCE, &text);
    let text = format!(
        "# Configuration keys for tuning\n\n\
         These sections of a node's file are optional. The others are under [configuration keys](configuration.md).\n\n{}",
        sections(tuning),
    );
    check("configuration-tuning.md", SOURCE, &text);
}

fn section(field: &Field, keys: &Keys) -> String {
    let Field { name, type_name, comment } = field;
    let is_map = type_name.starts_with("BTreeMap<");
    let table = if is_map { String::new() } else { key_table(type_name, &format!("{name}."), keys) };
    format!("## `[{name}]`\n\n{comment}\n\n{table}")
}

fn key_table(type_name: &str, prefix: &str, keys: &Keys) -> String {
    let row = |Field { name, comment, .. }| {
        let key = format!("{prefix}{name}");
        let default = match keys.get(&*key).unwrap_or_else(|| panic!("add `{key}` to reference/keys.rs")) {
            Setting::Required(_) => "required".to_owned(),
            Setting::Absent(_) => String::new(),
            Setting::Default(value) => code(&with_unit(&key, value)),
        };
        [code(&name), default, comment]
    };
    table(["key", "default", "meaning"], fields(type_name).into_iter().map(row))
}

/// The `value` as a file would have it. A size gets the largest unit that divides it.
fn with_unit(key: &str, value: &Value) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("MB", 1_000_000), ("KiB", 1 << 10)];
    let Some(bytes) = value.as_integer().filter(|bytes| *bytes > 0 && key.contains("bytes")) else {
        return value.to_string();
    };
    let unit = units.into_iter().find(|(_, size)| bytes % size == 0);
    unit.map_or_else(|| bytes.to_string(), |(unit, size)| format!("\"{}{unit}\"", bytes / size))
}

/// The fields of a struct in [`FILES`], as rustfmt lays them out. A field that begins with `_` has no effect, and is left out.
fn fields(type_name: &str) -> Vec<Field> {
    let source = FILES.map(read).concat();
    let (_, rest) = source.split_once(&format!("struct {type_name} {{\n")).expect(type_name);
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim);
    let (mut fields, mut comment) = (Vec::new(), Vec::new());
    for line in lines.filter(|line| !line.starts_with("#[")) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push(text.trim());
            continue;
        }
        let (name, field_type) = line.strip_suffix(',').and_then(|field| field.split_once(": ")).expect(line);
        assert!(!comment.is_empty(), "`{name}` of `{type_name}` needs a comment");
        fields.push(Field {
            name: name.rsplit(' ').next().unwrap().to_owned(),
            type_name: field_type.trim_start_matches("Option<").trim_end_matches('>').to_owned(),
            comment: std::mem::take(&mut comment).join(" "),
        });
    }
    fields.retain(|field| !field.name.starts_with('_'));
    fields
}
