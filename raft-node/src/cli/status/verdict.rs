//! `raft-node status --can-stop`: asks the nodes, and with `--wait` asks again until the answer is yes.

use std::time::{Duration, Instant};

use anyhow::Result;
use raft_core::NodeId;
use raft_node::client::Client;
use serde_json::json;
use tokio::time::sleep;

use super::{can_stop, divergence, quorums};
use crate::cli::shards::Survey;
use crate::cli::{ClientArgs, Done, commands, output};

/// The time between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(250);

/// An answer that may be different a moment later.
enum Verdict {
    /// With the reason.
    Yes(String),
    NoLeader,
    No(anyhow::Error),
}

/// The last round begins before the time to `wait` is over, and its answer is the result.
pub(super) async fn run(args: &ClientArgs, client: &Client, id: NodeId, wait: Duration) -> Result<Done> {
    let start = Instant::now();
    let no_leader = format!("do not stop node {id}: no node that answers leads");
    let mut is_first = true;
    loop {
        let verdict = ask(client, id).await?;
        let is_last = start.elapsed() + PAUSE >= wait;
        let why = match verdict {
            Verdict::Yes(why) => {
                output::line(args, &json!({ "node": id, "can_stop": true }), &why)?;
                return Ok(Done::Ok);
            }
            Verdict::NoLeader if is_last => {
                output::notice(args, "error", &no_leader);
                return Ok(Done::NoLeader);
            }
            Verdict::No(why) if is_last => return Err(why),
            Verdict::NoLeader => no_leader.clone(),
            Verdict::No(why) => why.to_string(),
        };
        if std::mem::take(&mut is_first) {
            output::notice(args, "waiting", &why);
        }
        sleep(PAUSE).await;
    }
}

/// Fails for what no waiting changes: a refused certificate, a split brain, divergence, or an id that no member has.
async fn ask(client: &Client, id: NodeId) -> Result<Verdict> {
    let answers = client.status_of_all().await;
    commands::check_admitted(&answers)?;
    let shards = Survey::take(client, &answers).await;
    divergence::check(&answers)?;
    let Some(leader) = can_stop::leader(&answers) else { return Ok(Verdict::NoLeader) };
    can_stop::check_member(id, leader)?;
    let judged = async {
        let mut why = can_stop::judge(id, leader, &answers)?;
        if let Some(survey) = &shards {
            quorums::check(client, survey, id, leader, &answers).await?;
            why.push_str("; no shard would lose its quorum");
        }
        Ok(why)
    };
    Ok(judged.await.map_or_else(Verdict::No, Verdict::Yes))
}
