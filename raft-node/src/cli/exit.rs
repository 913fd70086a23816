//! How a command ends: its exit code, and the message of its error.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use raft_node::{ReplicaError, client};

use super::output;
use crate::daemon::{remedy, told};

/// How long to wait until an error message is written: its reader may have stalled.
const PATIENCE: Duration = Duration::from_secs(5);
pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  error: see the message
  2  wrong usage of the command line
  3  no such key, or compare-and-swap found another revision
  4  no answer in time: nodes unreachable, or no majority of them; nothing was changed
  5  the outcome is unknown: it may or may not take effect
  6  `recover`, or a `shards` command that gives up data, without --force: nothing was changed
  7  `new-cluster`: a node has a cluster already; nothing was changed";

/// Why no cluster is bootstrapped, in words: there is one.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct ClusterExists(pub(super) String);

/// How a command that ran to its end came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Done {
    Ok,
    /// No such key, or another revision.
    NotFound,
    /// No leader among the nodes.
    NoLeader,
    /// Nothing was changed: the command has only shown what it would do.
    DryRun,
    /// Another program was run, and has ended with this code.
    Exit(u8),
}

/// Prints the error, if any, and returns the exit code.
pub(super) fn report(outcome: Result<Done, anyhow::Error>, json: bool, if_damaged: Option<u8>) -> ExitCode {
    match outcome {
        Ok(Done::Ok) => ExitCode::SUCCESS,
        Ok(Done::NotFound) => ExitCode::from(3),
        Ok(Done::NoLeader) => ExitCode::from(4),
        Ok(Done::DryRun) => ExitCode::from(6),
        Ok(Done::Exit(code)) => ExitCode::from(code),
        Err(error) => {
            let code = if_damaged.filter(|_| error.is::<remedy::NeedsRepair>()).unwrap_or_else(|| exit_code(&error));
            let message = told(&error);
            let line = if json {
                output::json_line(&serde_json::json!({ "error": message, "exit_code": code }))
            } else {
                output::labelled("error", &with_a_line_for_each_node(&error, &message))
            };
            // The exit code counts even when nobody reads the message.
            let say = move || drop(writeln!(std::io::stderr(), "{line}"));
            // A lack of threads may be the very error to be told.
            output::say_within(PATIENCE, say.clone()).unwrap_or_else(|_| say());
            ExitCode::from(code)
        }
    }
}

/// The `message` of a timeout ends with what each node has said, which is too long for one line. Nodes that have said the
/// same share a line.
fn with_a_line_for_each_node(error: &anyhow::Error, message: &str) -> String {
    let Some(client::Error::Timeout { nodes, .. }) = error.downcast_ref() else { return message.to_owned() };
    let (causes, remedy) = message.split_once('\n').unwrap_or((message, "see `raft-node status`"));
    let Some(start) = causes.strip_suffix(&format!("; {nodes}")).filter(|_| !nodes.0.is_empty()) else {
        return message.to_owned();
    };
    let said = output::by_node(nodes.0.iter().map(|(node, said)| (*node, said.as_str())));
    format!("{start}\n{said}\n{remedy}")
}

fn exit_code(error: &anyhow::Error) -> u8 {
    match error.downcast_ref::<client::Error>() {
        Some(client::Error::Timeout { .. }) => 4,
        Some(client::Error::OutcomeUnknown { .. }) => 5,
        _ if error.is::<ClusterExists>() => 7,
        _ => match error.downcast_ref::<ReplicaError>() {
            Some(ReplicaError::Unavailable(_)) => 4,
            Some(error) if error.may_have_effect() => 5,
            _ => 1,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_a_line_for_each_node() {
        let nodes = client::Complaints(
            [(1.into(), "is down".into()), (2.into(), "a; b".into()), (3.into(), "is down".into())].into(),
        );
        let error = client::Error::Timeout { waited: Duration::ZERO, reason: client::Missing::Leader, nodes }.into();
        let text = with_a_line_for_each_node(&error, &told(&error));
        assert!(text.ends_with("nothing was done\nnode 1, 3: is down\nnode 2: a; b\nsee `raft-node status`"), "{text}");
    }

    #[test]
    fn errors_have_codes_of_their_own() {
        let unknown = client::Error::OutcomeUnknown { why: String::new() };
        assert_eq!(exit_code(&anyhow::Error::from(unknown).context("putting")), 5);
        let timeout = client::Error::Timeout {
            waited: Duration::ZERO,
            reason: client::Missing::Leader,
            nodes: client::Complaints::default(),
        };
        assert_eq!(exit_code(&timeout.into()), 4);
        assert_eq!(exit_code(&anyhow::anyhow!("other")), 1);
        let of_shards = [ReplicaError::Unavailable, ReplicaError::OutcomeUnknown, ReplicaError::Refused];
        assert_eq!(of_shards.map(|error| exit_code(&error(String::new()).into())), [4, 5, 1]);
    }
}
