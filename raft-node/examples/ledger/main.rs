//! A whole service: a sharded ledger on `SQLite`, with its client and a consumer.
//! It is deployed as the service of `docs/library/service.md` is, with the clients `web` and `mirror`.

mod app;
mod mirror;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use raft_node::{AppError, RemoteOptions, Shards, service};

use crate::app::{Client, Ledger, Query, SHARDS, Transfer, allows, shard_of};

const USAGE: &str = "usage: ledger node NODE.toml
       ledger transfer CLIENT.toml TENANT FROM TO AMOUNT
       ledger balances CLIENT.toml TENANT
       ledger mirror CLIENT.toml DATABASE";

async fn connect(config: &str) -> Result<Client, AppError> {
    Ok(service::connect(config, RemoteOptions::default().shard_count(SHARDS)).await?)
}

async fn run(args: &[&str]) -> Result<(), AppError> {
    match *args {
        ["node", config] => {
            let builder =
                || Shards::sqlite::<Ledger>().shard_count(SHARDS).keep_changes(16 << 20).serve_clients(allows);
            service::run(config, builder).await?;
        }
        ["transfer", config, tenant, from, to, amount] => {
            let transfer =
                Transfer { tenant: tenant.to_owned(), from: from.parse()?, to: to.parse()?, amount: amount.parse()? };
            println!("{:?}", connect(config).await?.shard(shard_of(tenant)).submit(transfer).await?);
        }
        ["balances", config, tenant] => {
            let ledger = connect(config).await?.shard(shard_of(tenant));
            for (_, account, balance) in ledger.query(Query::Tenant(tenant.to_owned())).await? {
                println!("{account} {balance}");
            }
        }
        ["mirror", config, file] => mirror::run(connect(config).await?, file).await?,
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(std::io::stderr().is_terminal()).init();
    let args: Vec<_> = std::env::args().skip(1).collect();
    let outcome = run(&args.iter().map(String::as_str).collect::<Vec<_>>()).await;
    outcome.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
