//! The file of a node's settings, which is read once in the life of a process.
//!
//! A repair or a bootstrap starts the program again. By then a pipe is empty, and a file may be gone. So the text is handed over, in a
//! file in memory.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use raft_node::config::flags::{Variables, is_stream, read_text};
use raft_node::config::{ConfigError, NodeConfig, Overrides};

/// Names the file in memory, after such a start.
const HANDED_OVER: &str = "RAFT_REPAIR_CONFIG";

pub(super) struct Settings {
    file: Option<PathBuf>,
    /// Empty without a file.
    text: String,
}

impl Settings {
    pub(super) fn read(file: Option<&Path>) -> Result<Self, ConfigError> {
        let Some(file) = file else { return Ok(Settings { file: None, text: String::new() }) };
        let path = std::env::var_os(HANDED_OVER).map_or_else(|| file.to_owned(), PathBuf::from);
        let text = read_text(&path).map_err(|source| ConfigError::Read { path, source })?;
        Ok(Settings { file: Some(file.to_owned()), text })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// The settings of the file, the variables and the flags together.
    pub(super) fn config(&self, overrides: Overrides) -> Result<NodeConfig> {
        let variables = Variables::of_node(std::env::vars_os());
        let config = NodeConfig::of_program_text(self.file.as_deref(), &self.text, variables, overrides)?;
        check_certificates(&config)?;
        Ok(config)
    }

    /// Gives the text to a new start of the program. The file that is returned must be open until then.
    #[cfg(target_os = "linux")]
    pub(super) fn hand_over(&self, program: &mut Command) -> io::Result<Option<File>> {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;

        use rustix::fs::{MemfdFlags, memfd_create};

        // What was handed over to this start is inherited by the next one.
        if self.file.is_none() || std::env::var_os(HANDED_OVER).is_some() {
            return Ok(None);
        }
        let mut file = File::from(memfd_create("settings", MemfdFlags::empty())?);
        file.write_all(self.text.as_bytes())?;
        program.env(HANDED_OVER, format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok(Some(file))
    }

    /// Only Linux has files in memory. Elsewhere the new start reads the file again, which a pipe does not allow.
    #[cfg(not(target_os = "linux"))]
    pub(super) fn hand_over(&self, _program: &mut Command) -> io::Result<Option<File>> {
        if self.file.as_deref().is_some_and(is_stream) {
            return Err(io::Error::other("the settings came from a pipe, and cannot be read again"));
        }
        Ok(None)
    }
}

/// Refuses a pipe in place of a certificate or a key, before it is opened: that may wait for ever.
fn check_certificates(config: &NodeConfig) -> Result<()> {
    let of_etcd = config.etcd.as_ref().and_then(|etcd| etcd.tls.as_ref());
    for (section, files) in [("tls", Some(&config.tls)), ("etcd", of_etcd)] {
        let Some(files) = files else { continue };
        let crl = files.crl.as_ref().map(|path| ("crl", path));
        for (key, path) in [("ca", &files.ca), ("cert", &files.cert), ("key", &files.key)].into_iter().chain(crl) {
            if is_stream(path) {
                bail!(
                    "`{section}.{key}` is {}, a pipe or a device, but must be a regular file: a node reads it again \
                     after a renewal",
                    path.display()
                );
            }
        }
    }
    Ok(())
}
