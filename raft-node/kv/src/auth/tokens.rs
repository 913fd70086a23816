//! The tokens that a node knows. They are in memory only, so no snapshot or backup holds one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use quick_cache::sync::Cache;

use super::{Auth, Caller};

/// Most tokens. Beyond that, those that are not in use make room, and their clients log in again.
const MAX_TOKENS: usize = 1 << 16;

#[derive(Debug)]
struct Token {
    user: String,
    generation: u64,
    /// Of its entry.
    index: u64,
    /// In seconds since 1970.
    issued: u64,
    last_used: AtomicU64,
}

/// Who has got a token, and when.
#[derive(Debug)]
pub struct Login {
    pub caller: Caller,
    /// The index of the login's entry.
    pub index: u64,
}

/// Tokens by their SHA-256.
#[derive(Debug)]
pub struct Tokens(Cache<[u8; 32], Arc<Token>>);

impl Default for Tokens {
    fn default() -> Self {
        Tokens(Cache::new(MAX_TOKENS))
    }
}

impl Tokens {
    /// The time as a [login](super::AuthCommand::LogIn) has it.
    pub fn now() -> u64 {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
    }

    /// It counts as last used at the `time` of its login, so a replay of the log revives no old token.
    pub(crate) fn add(&self, digest: [u8; 32], user: String, generation: u64, index: u64, time: u64) {
        self.0.insert(digest, Arc::new(Token { user, generation, index, issued: time, last_used: time.into() }));
    }

    /// Whether the login of this token was more than `lifetime` ago.
    pub fn is_older(&self, digest: &[u8; 32], lifetime: Duration, now: u64) -> bool {
        self.0.peek(digest).is_none_or(|token| now.saturating_sub(token.issued) > lifetime.as_secs())
    }

    /// The login of this token, unless the token has ended, or was not used at this node for its time to live.
    pub fn present(&self, digest: &[u8; 32], auth: &Auth, ttl: Duration, now: u64) -> Option<Login> {
        let token = self.0.get(digest)?;
        let is_fresh = now.saturating_sub(token.last_used.load(Relaxed)) <= ttl.as_secs();
        if !is_fresh || !auth.is_enabled_since(token.index) {
            return None;
        }
        auth.logged_in(&token.user, token.generation)?;
        token.last_used.store(now, Relaxed);
        let caller = Caller::Token { name: token.user.clone(), generation: token.generation };
        Some(Login { caller, index: token.index })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AuthChange, PasswordHash, ROOT};
    use super::*;

    #[test]
    fn a_token_ends_without_use_with_its_generation_and_when_authentication_is_switched_off() {
        let root = || ROOT.to_owned();
        let changes = [
            AuthChange::AddUser { user: root(), hash: None },
            AuthChange::GrantRole { user: root(), role: root() },
            AuthChange::Enable,
        ];
        let auth = changes.into_iter().fold(Auth::default(), |auth, change| auth.changed(change, 1).unwrap());
        let tokens = Tokens::default();
        tokens.add([1; 32], root(), 1, 2, 1000);
        let works = |auth: &Auth, now| tokens.present(&[1; 32], auth, Duration::from_secs(10), now).is_some();
        assert!(works(&auth, 1010) && works(&auth, 1020) && !works(&auth, 1031));

        let changed = |change| auth.changed(change, 3).unwrap();
        assert!(works(&changed(AuthChange::AddRole { role: "other".into() }), 1020));
        assert!(!works(&changed(AuthChange::SetPassword { user: root(), hash: PasswordHash("new".into()) }), 1020));
        assert!(!works(&changed(AuthChange::Disable).changed(AuthChange::Enable, 4).unwrap(), 1020));
    }
}
