//! A real browser, which executes the steps of `chaos-tests/browser`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, bail};
use serde_json::{Value, json};

/// Chromium and its driver. Both exit when this is dropped, or when the test dies.
pub struct Chromium {
    driver: Child,
    answers: BufReader<ChildStdout>,
}

impl Chromium {
    /// Returns at once. The browser starts while the test prepares its cluster.
    pub fn start() -> anyhow::Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../browser/main.js");
        let mut command = Command::new("node");
        command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut driver = command.spawn().context("start node; see tools/browser")?;
        let answers = BufReader::new(driver.stdout.take().context("its output")?);
        Ok(Self { driver, answers })
    }

    /// Executes a step, and gives its value. Every wait of a step has a deadline.
    pub fn step(&mut self, step: &str, with: Value) -> anyhow::Result<Value> {
        let begun = std::time::Instant::now();
        let input = self.driver.stdin.as_mut().context("the driver's input")?;
        let request = json!({"step": step, "with": with});
        writeln!(input, "{request}").context("the driver has exited; see above")?;
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        let mut answer: Value =
            serde_json::from_str(&line).context("the driver has exited; see above")?;
        eprintln!("{step}: {:.1} s", begun.elapsed().as_secs_f64());
        if let Some(error) = answer["error"].as_str() {
            bail!("{request}: {error}");
        }
        Ok(answer["ok"].take())
    }

    /// The same for a step that gives a text.
    pub fn text(&mut self, step: &str, with: Value) -> anyhow::Result<String> {
        Ok(self.step(step, with)?.as_str().context("a text")?.to_owned())
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // Waiting closes the driver's input, upon which it closes the browser.
        let _ = self.driver.wait();
    }
}
