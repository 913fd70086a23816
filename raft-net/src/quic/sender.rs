//! Whether the address that a caller sends from is that of a name in its certificate.
//!
//! The system's resolver blocks, and cannot be cancelled. So lookups run on Tokio's blocking threads, their number is
//! limited, and callers that need the same lookup share it. The timeout of the handshake limits how long a caller waits.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Most names of a caller that are looked up, beside its host.
const MAX_NAMES: usize = 64;
/// Most lookups in progress. A further one finds nothing.
const MAX_LOOKUPS: usize = 128;
/// How long the caller's host is looked up before the other names are. Most callers send from there.
const HEAD_START: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Lookup {
    Forward(String),
    Reverse(IpAddr),
}

#[derive(Clone, Debug)]
enum Found {
    Addresses(Vec<IpAddr>),
    Name(String),
}

/// Blocks until it has an answer.
type Resolver = fn(&Lookup) -> Option<Found>;

fn system_resolver(lookup: &Lookup) -> Option<Found> {
    match lookup {
        Lookup::Forward(name) => {
            let found = (name.as_str(), 0).to_socket_addrs().ok()?;
            Some(Found::Addresses(found.map(|found| found.ip().to_canonical()).collect()))
        }
        Lookup::Reverse(ip) => dns_lookup::lookup_addr(ip).ok().map(Found::Name),
    }
}

/// The lookups of one endpoint. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Lookups {
    resolver: Resolver,
    /// A channel closes when its lookup has ended.
    running: Arc<Mutex<HashMap<Lookup, watch::Receiver<Option<Found>>>>>,
}

impl Default for Lookups {
    fn default() -> Self {
        Lookups { resolver: system_resolver, running: Arc::default() }
    }
}

impl Lookups {
    /// Whether `source` is an address of the caller's `host`, or of one of the `names` in its certificate.
    pub(crate) async fn is_named(&self, source: IpAddr, host: &str, names: Vec<String>) -> bool {
        if tokio::time::timeout(HEAD_START, self.resolves_to(host, source)).await == Ok(true) {
            return true;
        }
        // All at once, so that a name whose server is silent does not hide the others.
        let mut checks = JoinSet::new();
        for name in [host.to_owned()].into_iter().chain(names.into_iter().take(MAX_NAMES)) {
            let lookups = self.clone();
            checks.spawn(async move {
                match name.strip_prefix("*.") {
                    Some(domain) => lookups.is_within(domain, source).await,
                    None => lookups.resolves_to(&name, source).await,
                }
            });
        }
        while let Some(checked) = checks.join_next().await {
            if matches!(checked, Ok(true)) {
                return true;
            }
        }
        false
    }

    async fn resolves_to(&self, name: &str, source: IpAddr) -> bool {
        let found = self.look_up(Lookup::Forward(name.to_owned())).await;
        matches!(found, Some(Found::Addresses(addresses)) if addresses.contains(&source))
    }

    /// Whether the name of `source` lies at any depth below `domain`. Whoever owns an address can give it any name, so
    /// that name must also resolve to the address.
    async fn is_within(&self, domain: &str, source: IpAddr) -> bool {
        let Some(Found::Name(name)) = self.look_up(Lookup::Reverse(source)).await else { return false };
        let suffix = format!(".{}", domain.to_ascii_lowercase());
        name.trim_end_matches('.').to_ascii_lowercase().ends_with(&suffix) && self.resolves_to(&name, source).await
    }

    async fn look_up(&self, lookup: Lookup) -> Option<Found> {
        let mut answer = self.begin(lookup)?;
        answer.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Begins a lookup, unless it is in progress already. `None` if too many others are.
    fn begin(&self, lookup: Lookup) -> Option<watch::Receiver<Option<Found>>> {
        let mut running = self.running.lock();
        running.retain(|_, answer| answer.has_changed().is_ok());
        if let Some(answer) = running.get(&lookup) {
            return Some(answer.clone());
        }
        if running.len() >= MAX_LOOKUPS {
            return None;
        }
        let (sender, answer) = watch::channel(None);
        running.insert(lookup.clone(), answer.clone());
        let resolver = self.resolver;
        tokio::task::spawn_blocking(move || sender.send_replace(resolver(&lookup)));
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::RwLock;

    use super::*;

    const POD: [u8; 4] = [192, 0, 2, 1];
    /// Its reverse lookup gives the name of the pod.
    const LIAR: [u8; 4] = [192, 0, 2, 2];

    /// Lookups of names that begin with `silent` wait while a test holds this lock.
    static SILENCE: RwLock<()> = RwLock::new(());

    fn mock(lookup: &Lookup) -> Option<Found> {
        match lookup {
            Lookup::Forward(name) if name.starts_with("silent") => {
                drop(SILENCE.read());
                None
            }
            Lookup::Forward(name) if name.eq_ignore_ascii_case("one.pods.test") => {
                Some(Found::Addresses(vec![POD.into()]))
            }
            Lookup::Forward(_) => Some(Found::Addresses(vec![[192, 0, 2, 9].into()])),
            Lookup::Reverse(_) => Some(Found::Name("One.Pods.test".to_owned())),
        }
    }

    fn lookups() -> Lookups {
        Lookups { resolver: mock, running: Arc::default() }
    }

    async fn is_named(source: [u8; 4], names: &[&str]) -> bool {
        lookups().is_named(source.into(), "service.test", names.iter().map(|name| (*name).to_owned()).collect()).await
    }

    #[tokio::test]
    async fn a_sender_may_have_the_address_of_any_of_its_first_names() {
        assert!(lookups().is_named(POD.into(), "one.pods.test", Vec::new()).await);
        assert!(is_named(POD, &["other.test", "one.pods.test"]).await);
        assert!(!is_named(LIAR, &["other.test", "one.pods.test"]).await);
        let mut names = vec!["other.test"; MAX_NAMES];
        names.push("one.pods.test");
        assert!(is_named(POD, &names[1..]).await && !is_named(POD, &names).await);
    }

    #[tokio::test]
    async fn a_wildcard_needs_a_reverse_lookup_that_is_confirmed_forward() {
        assert!(is_named(POD, &["*.pods.TEST"]).await && is_named(POD, &["*.test"]).await);
        assert!(!is_named(POD, &["*.other.test", "*.ods.test", "*.one.pods.test", "*."]).await);
        assert!(!is_named(LIAR, &["*.pods.test"]).await);
    }

    #[test]
    fn silent_name_servers_hide_no_other_name_and_hold_a_limited_number_of_threads() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let (lookups, _silence) = (lookups(), SILENCE.write());
        runtime.block_on(async {
            let names = vec!["silent.test".to_owned(), "one.pods.test".to_owned()];
            assert!(lookups.is_named(POD.into(), "silent-host.test", names).await);
            let begin = |number| lookups.begin(Lookup::Forward(format!("silent-{number}.test")));
            let begun = (0..2 * MAX_LOOKUPS).filter_map(begin).count();
            assert!((MAX_LOOKUPS - 3..MAX_LOOKUPS).contains(&begun), "{begun}");
            assert!(begin(0).is_some(), "a lookup in progress is shared");
        });
    }
}
