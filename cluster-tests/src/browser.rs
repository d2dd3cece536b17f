//! Drives a headless Chromium through the pipe of its DevTools protocol.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{Cluster, checkout, until};

/// Starts Chromium with the protocol on standard input and output.
const START: &str = "exec chromium --headless --no-sandbox --no-proxy-server --hide-scrollbars \
    --disable-background-networking --remote-debugging-pipe \"$@\" 3<&0 4>&1 >/dev/null 2>&1";

/// Longest wait for the result of a call.
const CALL_LIMIT: Duration = Duration::from_secs(240);
/// Longest wait for the result of a glance at the page, which the caller repeats.
const GLANCE_LIMIT: Duration = Duration::from_secs(20);

/// A browser with one tab, beside the hosts of a cluster.
pub struct Browser {
    process: Child,
    answers: Receiver<Vec<u8>>,
    session: Value,
    calls: u64,
    /// The exceptions and the violations of the page's security policy so far.
    pub errors: Vec<String>,
    /// Longest wait for a text or a button, in seconds.
    pub patience: u64,
    _profile: TempDir,
}

fn evaluation(expression: &str) -> Value {
    json!({"expression": expression, "returnByValue": true, "awaitPromise": true, "userGesture": true})
}

impl Browser {
    /// Starts a browser with further options.
    pub fn start(cluster: &Cluster, options: &[&str]) -> Self {
        let profile = TempDir::new().unwrap();
        let mut command = cluster.command_at_switch("sh");
        command.args(["-c", START, "-"]).args(options);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let messages = BufReader::new(process.stdout.take().unwrap()).split(0);
        let (sender, answers) = mpsc::channel();
        thread::spawn(move || messages.map_while(Result::ok).try_for_each(|it| sender.send(it)));
        let mut browser = Self {
            process,
            answers,
            session: Value::Null,
            calls: 0,
            errors: Vec::new(),
            patience: 60,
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
        self.call_within(CALL_LIMIT, method, params)
            .unwrap_or_else(|| panic!("Chromium has not answered {method} within {CALL_LIMIT:?}"))
    }

    fn call_within(&mut self, limit: Duration, method: &str, params: &Value) -> Option<Value> {
        let end: Instant = Instant::now() + limit;
        self.calls += 1;
        let mut call = json!({"id": self.calls, "method": method, "params": params});
        if !self.session.is_null() {
            call["sessionId"] = self.session.clone();
        }
        write!(self.process.stdin.as_mut().unwrap(), "{call}\0").unwrap();
        loop {
            let left: Duration = end.saturating_duration_since(Instant::now());
            let bytes: Vec<u8> = match self.answers.recv_timeout(left) {
                Ok(bytes) => bytes,
                Err(RecvTimeoutError::Timeout) => return None,
                Err(RecvTimeoutError::Disconnected) => panic!("Chromium has ended"),
            };
            let mut message: Value = serde_json::from_slice(&bytes).unwrap();
            if message["method"] == "Runtime.exceptionThrown"
                || message["params"]["entry"]["source"] == "security"
            {
                self.errors.push(message.to_string());
            }
            if message["id"] == self.calls {
                return Some(message["result"].take());
            }
        }
    }

    /// Opens an address.
    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", &json!({"url": url}));
    }

    /// Reloads the page, and waits until the old page is gone, so that its texts satisfy no later wait.
    pub fn reload(&mut self) {
        self.glance("window.isOldPage = true; location.reload()");
        until(self.patience, "the new page", || {
            (self.glance("'isOldPage' in window") == false).then_some(())
        });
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
        self.call("Runtime.evaluate", &evaluation(expression))["result"]["value"].take()
    }

    /// Returns the value of an expression, or null if no result comes. Chromium can lose a call
    /// while the tab moves to the process of another site.
    fn glance(&mut self, expression: &str) -> Value {
        self.call_within(GLANCE_LIMIT, "Runtime.evaluate", &evaluation(expression))
            .map_or(Value::Null, |mut result| result["result"]["value"].take())
    }

    /// Presses a key, such as `a` or `Enter`.
    pub fn press(&mut self, key: &str) {
        let text = if key.len() == 1 { key } else { "" };
        self.call("Input.dispatchKeyEvent", &json!({"type": "keyDown", "key": key, "text": text}));
    }

    /// Waits until the page shows a text.
    pub fn wait_for(&mut self, text: &str) {
        until(self.patience, &format!("{text:?} on the page"), || self.shows(text).then_some(()));
    }

    /// Returns true if the page shows a text now.
    pub fn shows(&mut self, text: &str) -> bool {
        let shown = self.glance("document.body.innerText");
        assert!(self.errors.is_empty(), "the page has errors: {:?}", self.errors);
        shown.as_str().is_some_and(|it| it.contains(text))
    }

    /// Waits for a visible field with this label, and gives the field a value.
    pub fn fill(&mut self, label: &str, value: &str) {
        let fill = format!(
            "[...document.querySelectorAll('.field:enabled')].some((it) => {{
               const label = it.ariaLabel ?? it.labels[0].firstChild.textContent;
               if (label !== {label:?} || !it.checkVisibility()) return false;
               it.value = {value:?};
               return ['input', 'change'].every((name) => it.dispatchEvent(new Event(name)));
             }})"
        );
        until(self.patience, &format!("the field {label:?}"), || {
            (self.glance(&fill) == true).then_some(())
        });
    }

    /// Waits for a visible button or link with this text or this bold title, and clicks it.
    pub fn click(&mut self, text: &str) {
        let click: String = format!(
            "[...(document.querySelector('dialog') ?? document).querySelectorAll('a, button, summary')].some((it) => \
             (it.querySelector('b') ?? it).textContent === {text:?} && it.checkVisibility() \
             && !it.matches(':disabled, [aria-disabled]') && !it.click())"
        );
        until(self.patience, &format!("the button {text:?}"), || {
            (self.glance(&click) == true).then_some(())
        });
    }

    /// Runs a file of `cluster-tests/tools/install-page-tools`, unless the page has its global variable.
    fn load_tool(&mut self, variable: &str, file: &str) {
        if self.value(&format!("typeof {variable}")) == "undefined" {
            let installed: Output =
                Command::new(checkout("cluster-tests/tools/install-page-tools")).output().unwrap();
            assert!(installed.status.success(), "{installed:?}");
            let folder: String = String::from_utf8(installed.stdout).unwrap();
            self.value(&fs::read_to_string(Path::new(folder.trim()).join(file)).unwrap());
        }
    }

    /// Returns the text of the QR code in a picture of the window.
    pub fn scan(&mut self) -> Option<String> {
        self.load_tool("jsQR", "jsqr/dist/jsQR.js");
        let picture: Value = self.call("Page.captureScreenshot", &json!({}))["data"].take();
        let decode: String = format!(
            "createImageBitmap(new Blob([Uint8Array.from(atob({picture}), (it) => it.charCodeAt())])).then((image) => {{
               const {{ width, height }} = image;
               const canvas = new OffscreenCanvas(width, height).getContext('2d');
               canvas.drawImage(image, 0, 0);
               const {{ data }} = canvas.getImageData(0, 0, width, height);
               return jsQR(data, width, height, {{ inversionAttempts: 'dontInvert' }})?.data;
             }})"
        );
        self.value(&decode).as_str().map(Into::into)
    }

    /// Saves a picture. Checks that the screen fits, has no image of an agent, and passes axe-core.
    pub fn inspect(&mut self, name: &str) {
        self.save_picture(name);
        assert_eq!(self.value("document.documentElement.scrollWidth - innerWidth"), 0, "{name}");
        assert_eq!(
            self.value("document.querySelectorAll('img:not(.file > img)').length"),
            0,
            "{name}"
        );
        self.load_tool("axe", "axe-core/axe.min.js");
        let faults: &str = "axe.run({ preload: false }).then(({ violations }) => violations \
            .filter((it) => /serious|critical/.test(it.impact)).map((it) => [it.id, it.nodes[0].html]))";
        assert_eq!(self.value(faults), json!([]), "{name}");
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
    #[allow(clippy::print_stderr, reason = "the text explains a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() && matches!(self.process.try_wait(), Ok(None)) {
            eprintln!("the page shows: {}", self.value("document.body.innerText"));
        }
        // Chromium ends with all its processes when the pipe closes.
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}
