//! Headless Chromium, driven by its `DevTools` protocol over a pipe: JSON messages, each ended by a zero byte.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc;

use rustix::process::{Pid, Signal};
use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually_blocking};

use crate::tool;

const FLAGS: [&str; 11] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--hide-scrollbars",
    // It is to talk to the nodes only.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// A browser with one tab.
pub(crate) struct Browser {
    process: Child,
    messages: mpsc::Receiver<Value>,
    calls: u64,
    session: Option<Value>,
    home: tempfile::TempDir,
}

impl Browser {
    pub(crate) fn start() -> Browser {
        let (chromium, home) = (tool("chromium"), tempfile::tempdir().unwrap());
        let mut command = xtask_cluster::leashed("sh");
        // It reads from descriptor 3, and writes to 4.
        command.args(["-c", "exec \"$@\" 3<&0 4>&1 </dev/null >&2", "sh", &chromium]).args(FLAGS);
        // Its sandbox refuses to work for root.
        command.args(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        command.arg(format!("--user-data-dir={}", home.path().join("profile").display()));
        command.envs(["HOME", "TMPDIR"].map(|name| (name, home.path())));
        let log = std::fs::File::create(home.path().join("log")).unwrap();
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().unwrap();

        let (output, (sender, messages)) = (BufReader::new(process.stdout.take().unwrap()), mpsc::channel());
        let parsed = output.split(0).map_while(|message| serde_json::from_slice(&message.ok()?).ok());
        std::thread::spawn(move || parsed.into_iter().try_for_each(|message| sender.send(message)));
        let mut browser = Browser { process, messages, calls: 0, session: None, home };
        let tab = browser.call("Target.createTarget", &json!({ "url": "about:blank" })).unwrap();
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", &attach).unwrap()["sessionId"].take());
        browser
    }

    /// Fails with the browser's error, as it may while a page is being replaced.
    fn call(&mut self, method: &str, parameters: &Value) -> Result<Value, String> {
        self.calls += 1;
        let mut message = json!({ "id": self.calls, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            message["sessionId"] = session.clone();
        }
        // If the browser is gone, no answer comes, which is reported with its log.
        let _ = self.process.stdin.as_ref().unwrap().write_all(format!("{message}\0").as_bytes());
        loop {
            let mut answer = self.messages.recv_timeout(TIMEOUT).unwrap_or_else(|error| {
                panic!("{method}: {error}\n{}", std::fs::read_to_string(self.home.path().join("log")).unwrap())
            });
            if answer["id"] == self.calls {
                return answer.get_mut("result").map(Value::take).ok_or_else(|| format!("{method}: {answer}"));
            }
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        let opened = eventually_blocking("the page opens", || self.call("Page.navigate", &json!({ "url": url })));
        assert!(opened.get("errorText").is_none(), "{url}: {opened}");
    }

    /// The value of a JavaScript expression, once the page is loaded and the expression does not throw.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let expression = format!("if (document.readyState != 'complete') throw 'loading'; {expression}");
        eventually_blocking("the expression has a value", || {
            let answer = self.call("Runtime.evaluate", &json!({ "expression": expression, "returnByValue": true }))?;
            match answer.get("exceptionDetails") {
                Some(exception) => Err(format!("{expression}: {exception}")),
                None => Ok(answer["result"]["value"].clone()),
            }
        })
    }

    /// Sets the window's width in pixels, and the colour scheme: `light` or `dark`.
    pub(crate) fn show_as(&mut self, width: u32, scheme: &str) {
        let window = json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
        eventually_blocking("the window is resized", || self.call("Emulation.setDeviceMetricsOverride", &window));
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        eventually_blocking("the colour scheme is set", || self.call("Emulation.setEmulatedMedia", &media));
    }

    /// Writes a picture of the whole page. The page must not replace itself meanwhile.
    pub(crate) fn screenshot(&mut self, file: &Path) {
        let picture = self.call("Page.captureScreenshot", &json!({ "captureBeyondViewport": true })).unwrap();
        let png = data_encoding::BASE64.decode(picture["data"].as_str().unwrap().as_bytes()).unwrap();
        std::fs::write(file, png).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Its helper processes would go on writing to the profile. Errors mean that they are gone, or have no group.
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
