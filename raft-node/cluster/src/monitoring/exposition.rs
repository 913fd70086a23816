//! The two formats of `/metrics`, and which of them a client gets.

use std::collections::HashSet;
use std::fmt::Write as _;

use hyper::HeaderMap;
use hyper::header::ACCEPT;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposition {
    /// Prometheus' text format 0.0.4, which every collector reads.
    Text,
    OpenMetrics,
}

impl Exposition {
    /// `OpenMetrics` if the `Accept` header of a request names that, and likes the text format no better.
    pub fn accepted(headers: &HeaderMap) -> Self {
        let weight = |wanted: &str| {
            let ranges = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
            ranges.flat_map(|ranges| ranges.split(',')).filter_map(|range| weight(range, wanted)).fold(0.0, f32::max)
        };
        let open_metrics = weight("application/openmetrics-text");
        if open_metrics > 0.0 && open_metrics >= weight("text/plain") { Self::OpenMetrics } else { Self::Text }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Converts metrics from `OpenMetrics`. In the text format, a counter is described under the name of its samples.
    pub(super) fn convert(self, open_metrics: String) -> String {
        if self == Self::OpenMetrics {
            return open_metrics;
        }
        let counters: HashSet<_> =
            open_metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
        let mut text = String::with_capacity(open_metrics.len());
        for line in open_metrics.lines().filter(|line| *line != "# EOF") {
            let described = line.strip_prefix("# ").and_then(|comment| {
                let (keyword, rest) = comment.split_once(' ')?;
                rest.split_once(' ').map(|(name, rest)| (keyword, name, rest))
            });
            // Writing to a string does not fail.
            let _ = match described {
                Some((keyword, name, rest)) if counters.contains(name) => {
                    writeln!(text, "# {keyword} {name}_total {rest}")
                }
                _ => writeln!(text, "{line}"),
            };
        }
        text
    }
}

/// The weight of one range of an `Accept` header, if that is for the `wanted` type.
fn weight(range: &str, wanted: &str) -> Option<f32> {
    let mut parts = range.split(';').map(str::trim);
    if !parts.next()?.eq_ignore_ascii_case(wanted) {
        return None;
    }
    parts.find_map(|parameter| parameter.strip_prefix("q=")).map_or(Some(1.0), |weight| weight.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_metrics_is_sent_only_to_who_prefers_it() {
        for (accept, expected) in [
            ("*/*", Exposition::Text),
            ("text/plain; version=0.0.4", Exposition::Text),
            ("application/openmetrics-text;q=0", Exposition::Text),
            ("application/openmetrics-text;q=0.2, text/plain", Exposition::Text),
            ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.4", Exposition::OpenMetrics),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            assert_eq!(Exposition::accepted(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn the_text_format_names_a_counter_as_its_samples_do() {
        let gauge = "# HELP b_total Keys.\n# TYPE b_total gauge\nb_total 2\n";
        let open_metrics = format!("# HELP a All puts.\n# TYPE a counter\na_total 1\n{gauge}# EOF\n");
        let text = format!("# HELP a_total All puts.\n# TYPE a_total counter\na_total 1\n{gauge}");
        assert_eq!(Exposition::Text.convert(open_metrics), text);
    }
}
