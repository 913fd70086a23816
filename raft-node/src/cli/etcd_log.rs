//! The log as JSON of a node that is started as etcd. Collectors of etcd's log look for `level` in lower case, `ts`,
//! `caller` and `msg`, so each line has these, and then the fields of its event.

use std::fmt;

use serde_json::{Map, Value, json};
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::fmt::format::{self, Format, Json, Writer};
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

pub(super) struct WithEtcdFields(Format<Json, ()>);

impl WithEtcdFields {
    pub(super) fn new() -> Self {
        WithEtcdFields(format::format().json().flatten_event(true).with_level(false).without_time())
    }
}

impl<S, N> FormatEvent<S, N> for WithEtcdFields
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut ours = String::new();
        self.0.format_event(context, Writer::new(&mut ours), event)?;
        let mut fields: Map<String, Value> = serde_json::from_str(&ours).map_err(|_| fmt::Error)?;
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let level = event.metadata().level().as_str().to_ascii_lowercase();
        let caller = json!(caller(event.metadata()));
        let message = fields.remove("message").unwrap_or_else(|| "".into());
        write!(writer, r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}"#)?;
        fields.iter().try_for_each(|(name, value)| write!(writer, ",{}:{value}", json!(name)))?;
        writeln!(writer, "}}")
    }
}

/// The last folder, the file and the line, as etcd writes them.
fn caller(metadata: &Metadata<'_>) -> String {
    let Some((path, line)) = metadata.file().zip(metadata.line()) else { return metadata.target().to_owned() };
    let start = path.rmatch_indices('/').nth(1).map_or(0, |(slash, _)| slash + 1);
    format!("{}:{line}", &path[start..])
}
