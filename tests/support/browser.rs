//! A headless browser, driven over the DevTools protocol: NUL-terminated JSON messages on its file
//! descriptors 3 and 4.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use super::child::{Watchdog, try_end_of};
use super::{tool, until};

/// A page in Chromium.
pub struct Browser {
    child: Child,
    _watchdog: Watchdog,
    /// It has a new profile of its own.
    _directory: tempfile::TempDir,
    to: File,
    from: BufReader<File>,
    session: Value,
    asked: u64,
}

impl Browser {
    /// Opens a page.
    pub fn open(address: &str) -> Browser {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let path = |name: &str| directory.path().join(name).to_str().expect("UTF-8").to_owned();
        let [to, from, profile] = ["to", "from", "profile"].map(path);
        tool("mkfifo", &[&to, &from]);
        // The shell puts the pipes where they belong. Chromium has no sandbox for root, and only
        // for root.
        let script = "[ \"$(id -u)\" -ne 0 ] || set -- \"$@\" --no-sandbox; \
            exec chromium $4 --headless --disable-gpu --disable-quic \
            --no-first-run --disable-background-networking --disable-component-update \
            --disable-sync --disable-dev-shm-usage --remote-debugging-pipe \
            --user-data-dir=\"$3\" about:blank 3<\"$1\" 4>\"$2\"";
        let child = Command::new("sh")
            .args(["-c", script, "sh", &to, &from, &profile])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("every system has a shell");
        let watchdog = Watchdog::over(&child);
        let to = File::options().write(true).open(&to).expect("the shell opens it");
        let from = BufReader::new(File::open(&from).expect("the shell opens it"));
        let (_watchdog, _directory, session) = (watchdog, directory, Value::Null);
        let mut browser = Browser { child, _watchdog, _directory, to, from, session, asked: 0 };
        let target = until("the browser has a page", || {
            let found = browser.call("Target.getTargets", json!({}));
            let pages = found["targetInfos"].as_array()?.iter();
            let page = pages.into_iter().find(|target| target["type"] == "page")?;
            Some(page["targetId"].clone())
        });
        let attach = json!({ "targetId": target, "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].clone();
        browser.call("Page.navigate", json!({ "url": format!("http://{address}/") }));
        browser
    }

    /// Has the browser do something, and waits until it has.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        let mut answer = self.exchange(method, parameters);
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer["result"].take()
    }

    /// Sends a message, and returns its result or its error.
    fn exchange(&mut self, method: &str, parameters: Value) -> Value {
        self.asked += 1;
        let mut message = json!({ "id": self.asked, "method": method, "params": parameters });
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        write!(self.to, "{message}\0").expect("chromium runs; `tests/run` installs it");
        loop {
            let mut answer = Vec::new();
            self.from.read_until(0, &mut answer).expect("chromium answers");
            answer.pop().expect("chromium runs; `tests/run` installs it");
            let answer: Value = serde_json::from_slice(&answer).expect("it is JSON");
            if answer["id"] == self.asked {
                return answer;
            }
        }
    }

    /// Evaluates an expression in the page, and awaits it if it is a promise.
    pub fn value(&mut self, expression: &str) -> Value {
        let parameters =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let answer = self.call("Runtime.evaluate", parameters);
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {answer}");
        answer["result"]["value"].clone()
    }

    /// Waits until an expression is true. The page may be replaced meanwhile.
    pub fn wait_for(&mut self, condition: &str) {
        let parameters = json!({ "expression": format!("!!({condition})") });
        until(condition, || {
            let answer = self.exchange("Runtime.evaluate", parameters.clone());
            (answer["result"]["result"]["value"] == true).then_some(())
        });
    }

    /// Presses a key, such as `Enter`, `ArrowDown` or `/`.
    pub fn press(&mut self, key: &str) {
        let text = match key {
            "Enter" => "\r",
            _ if key.len() == 1 => key,
            _ => "",
        };
        self.call("Input.dispatchKeyEvent", json!({ "type": "keyDown", "key": key, "text": text }));
        self.call("Input.dispatchKeyEvent", json!({ "type": "keyUp", "key": key }));
    }

    /// Replaces the text of the field that has the focus.
    pub fn fill(&mut self, text: &str) {
        self.value("document.activeElement.select()");
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Waits for a visible button with this label, and activates it with the keyboard.
    pub fn activate(&mut self, label: &str) {
        self.wait_for(&format!(
            "[...(document.querySelector('dialog[open]') ?? document).querySelectorAll('button')]\
             .some(it => it.textContent == {label:?} && (it.focus(), it == document.activeElement))"
        ));
        self.press("Enter");
    }

    /// The text of an element.
    pub fn text(&mut self, id: &str) -> String {
        let value = self.value(&format!("document.getElementById('{id}')?.textContent"));
        value.as_str().unwrap_or_default().to_owned()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = try_end_of(&mut self.child);
    }
}
