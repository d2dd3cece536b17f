//! Drives a headless Chromium through the pipe of its DevTools protocol.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdout, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Cluster, until};

/// Starts Chromium with the protocol on standard input and output.
const START: &str = "exec chromium --headless --no-sandbox --no-proxy-server --hide-scrollbars \
    --disable-background-networking --remote-debugging-pipe \"$@\" 3<&0 4>&1 >/dev/null 2>&1";

/// A browser with one tab, beside the hosts of a cluster.
pub struct Browser {
    process: Child,
    answers: BufReader<ChildStdout>,
    session: Value,
    calls: u64,
    /// The exceptions and the violations of the page's security policy so far.
    pub errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser with further options.
    pub fn start(cluster: &Cluster, options: &[&str]) -> Self {
        let profile = TempDir::new().unwrap();
        let mut command = cluster.command_at_switch("sh");
        command.args(["-c", START, "-"]).args(options);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(process.stdout.take().unwrap());
        let mut browser = Self {
            process,
            answers,
            session: Value::Null,
            calls: 0,
            errors: Vec::new(),
            _profile: profile,
        };
        let tab = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attach = json!({"targetId": tab["targetId"], "flatten": true});
        browser.session = browser.call("Target.attachToTarget", &attach)["sessionId"].take();
        for method in ["Runtime.enable", "Log.enable"] {
            browser.call(method, &json!({}));
        }
        browser.look(1_280, 800, "light");
        browser
    }

    /// Calls a method of the protocol, and returns its result.
    pub fn call(&mut self, method: &str, params: &Value) -> Value {
        self.calls += 1;
        let mut call = json!({"id": self.calls, "method": method, "params": params});
        if !self.session.is_null() {
            call["sessionId"] = self.session.clone();
        }
        write!(self.process.stdin.as_mut().unwrap(), "{call}\0").unwrap();
        loop {
            let mut bytes = Vec::new();
            self.answers.read_until(0, &mut bytes).unwrap();
            assert_eq!(bytes.pop(), Some(0), "Chromium has ended");
            let mut message: Value = serde_json::from_slice(&bytes).unwrap();
            if message["method"] == "Runtime.exceptionThrown"
                || message["params"]["entry"]["source"] == "security"
            {
                self.errors.push(message.to_string());
            }
            if message["id"] == self.calls {
                return message["result"].take();
            }
        }
    }

    /// Opens an address.
    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", &json!({"url": url}));
    }

    /// Sets the size of the window, and the scheme of colours.
    pub fn look(&mut self, width: u32, height: u32, scheme: &str) {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1.5, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &size);
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", &features);
    }

    /// Returns the value of an expression of JavaScript.
    pub fn value(&mut self, expression: &str) -> Value {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true, "userGesture": true});
        self.call("Runtime.evaluate", &params)["result"]["value"].take()
    }

    /// Presses a key, such as `a` or `Enter`.
    pub fn press(&mut self, key: &str) {
        let text = if key.len() == 1 { key } else { "" };
        self.call("Input.dispatchKeyEvent", &json!({"type": "keyDown", "key": key, "text": text}));
    }

    /// Waits until the page shows a text.
    pub fn wait_for(&mut self, text: &str) {
        until(60, &format!("{text:?} on the page"), || {
            let shown = self.value("document.body.innerText");
            assert_eq!(self.errors, Vec::<String>::new());
            shown.as_str()?.contains(text).then_some(())
        });
    }

    /// Saves a picture into the folder that `FLEET_PICTURES` names, if it names one.
    pub fn save_picture(&mut self, name: &str) {
        let Some(folder) = std::env::var_os("FLEET_PICTURES") else { return };
        let picture = self.call("Page.captureScreenshot", &json!({}));
        let bytes = BASE64_STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
        fs::write(Path::new(&folder).join(format!("{name}.png")), bytes).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium ends with all its processes when the pipe closes.
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
