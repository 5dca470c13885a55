//! A headless browser, driven over the DevTools protocol: NUL-terminated JSON messages on its file
//! descriptors 3 and 4.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;

use serde_json::{Value, json};

use super::process::{OUTPUT_TIMEOUT, Process};
use super::until;

/// A page in Chromium.
pub struct Browser {
    _process: Process,
    /// The browser's temporary profile.
    _directory: tempfile::TempDir,
    to: UnixStream,
    from: BufReader<UnixStream>,
    session: Value,
    asked: u64,
}

impl Browser {
    /// Opens a page.
    pub fn open(address: &str) -> Browser {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        // Chromium expects the DevTools connection on descriptors 3 and 4, and has no sandbox for
        // root.
        let script = "[ \"$(id -u)\" -ne 0 ] || set -- \"$@\" --no-sandbox; \
            exec chromium $2 --headless --disable-gpu --disable-quic \
            --no-first-run --disable-background-networking --disable-component-update \
            --disable-sync --disable-dev-shm-usage --remote-debugging-pipe \
            --user-data-dir=\"$1\" about:blank 3<&0 4<&0 </dev/null >/dev/null 2>&1";
        let (to, remote) = UnixStream::pair().unwrap();
        to.set_read_timeout(Some(OUTPUT_TIMEOUT)).unwrap();
        let _process = Process::spawn(
            Command::new("sh")
                .args(["-c", script, "sh"])
                .arg(directory.path())
                .stdin(OwnedFd::from(remote)),
        );
        let from = BufReader::new(to.try_clone().unwrap());
        let (_directory, session) = (directory, Value::Null);
        let mut browser = Browser { _process, _directory, to, from, session, asked: 0 };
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

    /// Calls a DevTools method, and waits for its result.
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
        write!(self.to, "{message}\0").expect("chromium runs; `tests/install --all` installs it");
        loop {
            let mut answer = Vec::new();
            self.from.read_until(0, &mut answer).expect("chromium answers");
            answer.pop().expect("chromium runs; `tests/install --all` installs it");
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
        // Inserting text sends no key events, so it would not reveal a handler that cancels them.
        let event = "new KeyboardEvent('keydown', { key: 'x', bubbles: true, cancelable: true })";
        let is_typed = self.value(&format!("document.activeElement.dispatchEvent({event})"));
        assert_eq!(is_typed, true, "the field ignores typing");
        self.value("document.activeElement.select()");
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Waits for a visible button with this label, and activates it with the keyboard. While a
    /// dialog is open, only its buttons can get the focus.
    pub fn activate(&mut self, label: &str) {
        self.wait_for(&format!(
            "[...document.querySelectorAll('button')]\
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
