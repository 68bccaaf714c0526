//! A deployed example, as its visitors reach it: from outside the city, through the router, by HTTPS.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{output, pause};
use serde_json::Value;

use super::catalog::Pilot;
use crate::demo::{app::Browser, common::items};

/// Request timeout. Emulated guests are slow, especially at their first request.
const PATIENCE_S: u64 = 180;
const REPLICA_LAG_MAX: Duration = Duration::from_secs(10);
/// The signature and header of a PNG of one pixel: enough for PHP's `getimagesize`.
const PNG_START: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\x01\0\0\0\x01\x08\x06\0\0\0\x1f\x15\xc4\x89";
const MARKUP: &str = "<em>it's</em> \"marked\" -- ; ?";

#[derive(Debug)]
pub struct Site {
    pub pilot: &'static Pilot,
    pub browser: Browser,
}

impl Site {
    fn get(&self, path: &str) -> Result<String> {
        self.browser.curl(PATIENCE_S, &[], &[path.to_owned()]).with_context(|| format!("GET {path}"))
    }

    /// Opens the first page in Chromium, and writes `NAME.png`. Then posts a text with markup, which has to come back escaped.
    pub fn check(&self, screenshots: &Path) -> Result<()> {
        let pilot = self.pilot;
        let screenshot = screenshots.join(format!("{}.png", pilot.name));

        // Unlike Chromium, curl verifies the certificate.
        self.get(pilot.home)?;
        pilot.assets.iter().try_for_each(|asset| self.get(asset).map(drop))?;
        let page = self.render(&screenshot)?;
        ensure!(screenshot.exists(), "Chromium wrote no screenshot");

        for expected in pilot.shows.iter().chain(pilot.assets) {
            ensure!(page.contains(expected), "in Chromium the page lacks {expected:?}:\n{page}");
        }
        ensure!(!page.contains("=\"http"), "the page refers to another site:\n{page}");

        self.post(MARKUP, PATIENCE_S)?;
        let page = self.get(pilot.latest)?;
        ensure!(
            page.contains("marked") && !page.contains("<em>"),
            "a visitor's text is missing, or not escaped:\n{page}"
        );
        ensure!(self.count_missing(&[MARKUP.to_owned()])? == 0, "the export lacks a visitor's text");

        Ok(())
    }

    /// Returns the document as Chromium has it after loading.
    fn render(&self, screenshot: &Path) -> Result<String> {
        let Browser { client, host, address, dir } = &self.browser;
        let mut chromium = client.command("timeout");
        chromium.args([&PATIENCE_S.to_string(), "chromium", "--headless", "--no-sandbox", "--disable-gpu"]);
        chromium.args(["--disable-dev-shm-usage", "--no-proxy-server", "--ignore-certificate-errors"]);
        chromium.args(["--window-size=1200,1000", "--hide-scrollbars", "--dump-dom"]);
        chromium.arg(format!("--host-resolver-rules=MAP {host} {address}, MAP * ~NOTFOUND"));
        chromium.arg(format!("--user-data-dir={}", dir.join("chromium").display()));
        chromium.arg(format!("--screenshot={}", screenshot.display()));
        output(chromium.arg(format!("https://{host}{}", self.pilot.home)))
    }

    /// Submits the form. Every example acknowledges with a redirect, after its commit.
    pub fn post(&self, text: &str, timeout_s: u64) -> Result<()> {
        let mut options = vec!["--output", "/dev/null", "--write-out", "%{http_code}"];
        let mut encoding = "--data-urlencode";
        if self.pilot.photos.is_some() {
            fs::write(self.browser.dir.join("photo.png"), [PNG_START, text.as_bytes()].concat())?;
            options.extend(["--form", "photo=@photo.png"]);
            encoding = "--form-string";
        }

        let text = format!("text={text}");
        options.extend(self.pilot.fields.iter().copied().chain([&*text]).flat_map(|field| [encoding, field]));

        let status = self.browser.curl(timeout_s, &options, &[self.pilot.action.to_owned()])?;
        ensure!(status == "303", "the form's response has status {status}");

        Ok(())
    }

    /// Counts the posted texts that are missing from the site's export, or whose photo is missing. The export
    /// may lag if a database replica serves it.
    pub fn count_missing(&self, texts: &[String]) -> Result<usize> {
        if self.compare(texts).is_ok_and(|missing| missing == 0) {
            return Ok(0);
        }
        pause(REPLICA_LAG_MAX);
        self.compare(texts)
    }

    fn compare(&self, texts: &[String]) -> Result<usize> {
        let export: Value = serde_json::from_str(&self.get(self.pilot.export)?)?;
        let records = records(&export);
        let is_stored = |text: &String| {
            let Some(record) = records.iter().find(|record| record["text"] == **text) else { return false };
            self.pilot.photos.is_none_or(|below| {
                let photo = self.get(&format!("{below}{}", record["photo"].as_str().unwrap_or_default()));
                photo.is_ok_and(|photo| photo.ends_with(text))
            })
        };
        Ok(texts.iter().filter(|text| !is_stored(text)).count())
    }
}

/// The items of a JSON array, or the properties of GeoJSON's features.
fn records(export: &Value) -> Vec<&Value> {
    match export["features"].as_array() {
        Some(features) => features.iter().map(|feature| &feature["properties"]).collect(),
        None => items(export).collect(),
    }
}
