//! What `/health`, `/livez` and `/readyz` ask of a node, with etcd's paths and queries.

use std::fmt::Write as _;

use futures_util::future::join_all;
use hyper::{StatusCode, Uri};

use super::health::{Demands, Health, Unhealthy};

/// The values of one parameter in a query.
fn values(query: Option<&str>, name: &str) -> Vec<String> {
    let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
}

/// Answers `/health`. Each port puts the result into its own format.
pub async fn health(health: &Health, query: Option<&str>) -> Result<(), Unhealthy> {
    let is_linearizable = values(query, "serializable").first().is_none_or(|value| value != "true");
    let needs_space = !values(query, "exclude").iter().any(|alarm| alarm == "NOSPACE");
    health.check(Demands { is_linearizable, needs_space }).await
}

/// A part of `/livez` or `/readyz`. None needs free space: clients must reach a full cluster in order to compact it.
#[derive(Clone, Copy, Debug)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    /// Runs only when it is asked for by its name, since a learner serves clients as well as a voter does.
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, health: &Health) -> Result<(), Unhealthy> {
        let is_linearizable = match self {
            // A node that finds damage stops.
            Check::DataCorruption => return Ok(()),
            Check::NonLearner => return health.is_no_learner().await,
            Check::SerializableRead => false,
            Check::LinearizableRead => true,
        };
        health.check(Demands { is_linearizable, needs_space: false }).await
    }
}

/// A request for `/livez`, for `/readyz`, or for one check below them.
#[derive(Debug)]
pub struct Probe {
    checks: Vec<Check>,
    is_verbose: bool,
}

impl Probe {
    /// `None` for any other path.
    pub fn of(uri: &Uri) -> Option<Probe> {
        let path = uri.path().strip_prefix('/')?;
        let (root, only) = path.split_once('/').map_or((path, None), |(root, check)| (root, Some(check)));
        let mut checks = match root {
            "livez" => vec![Check::SerializableRead],
            "readyz" => vec![Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead],
            _ => return None,
        };
        if let Some(name) = only {
            if root == "readyz" {
                checks.push(Check::NonLearner);
            }
            checks = vec![checks.into_iter().find(|check| check.name() == name)?];
        } else {
            let excluded = values(uri.query(), "exclude");
            checks.retain(|check| !excluded.iter().any(|name| name == check.name()));
        }
        Some(Probe { checks, is_verbose: !values(uri.query(), "verbose").is_empty() })
    }

    /// The status and the plain text of the response.
    pub async fn answer(&self, health: &Health) -> (StatusCode, String) {
        let results = join_all(self.checks.iter().map(|check| check.run(health))).await;
        let mut lines = String::new();
        for (check, result) in self.checks.iter().zip(&results) {
            // Writing to a string does not fail.
            let _ = match result {
                Ok(()) => writeln!(lines, "[+]{} ok", check.name()),
                Err(unhealthy) => writeln!(lines, "[-]{} failed: {}", check.name(), unhealthy.why),
            };
        }
        if results.iter().any(Result::is_err) {
            (StatusCode::SERVICE_UNAVAILABLE, lines + "\n")
        } else if self.is_verbose {
            (StatusCode::OK, lines + "ok\n")
        } else {
            (StatusCode::OK, "ok\n".to_owned())
        }
    }
}
