//! A clerk who is logged in to WordPress, and writes numbered posts and uploads through its REST API.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Browser;

/// Name of the application and of its script.
pub const NAME: &str = "wordpress";
/// The largest page of the REST API.
const PAGE_ITEMS: usize = 100;

pub struct WordPress {
    pub browser: Browser,
    /// The REST API requires this header beside the login cookie.
    nonce_header: String,
}

impl WordPress {
    /// Creates a WordPress client. The browser's directory must contain the file `cookies` from the install script's login.
    pub fn new(browser: Browser) -> Result<Self> {
        let nonce =
            browser.request(&["--cookie", "cookies"], "/wp-admin/admin-ajax.php?action=rest-nonce")?;
        Ok(Self { browser, nonce_header: format!("X-WP-Nonce: {nonce}") })
    }

    pub fn post(&self, number: u64) -> Result<()> {
        self.create("posts", &["--data", &format!("status=publish&title=post-{number}")])
    }

    pub fn upload(&self, number: u64) -> Result<()> {
        let (name, content) =
            (format!("Content-Disposition: attachment; filename=upload-{number}.txt"), upload(number));
        self.create(
            "media",
            &["--header", &name, "--header", "Content-Type: text/plain", "--data-binary", &content],
        )
    }

    pub fn posts(&self) -> Result<BTreeSet<u64>> {
        let number = |post: &Value| post["title"]["rendered"].as_str()?.strip_prefix("post-")?.parse().ok();
        Ok(self.list("posts&_fields=title")?.iter().filter_map(number).collect())
    }

    /// Returns the intact uploads up to number `last`. An upload needs both its row and its file.
    pub fn uploads(&self, last: u64) -> Result<BTreeSet<u64>> {
        let path = |item: &Value| {
            let url = item["source_url"].as_str()?;
            Some(url[url.find("/wp-content/")?..].to_owned())
        };
        let paths: Vec<_> = self.list("media&_fields=source_url")?.iter().filter_map(path).collect();
        Ok(intact_uploads(&self.browser.download(&paths)?, last))
    }

    fn create(&self, route: &str, options: &[&str]) -> Result<()> {
        let created = self.rest(&format!("{route}&_fields=id"), options)?;
        ensure!(created["id"].is_u64(), "WordPress answered {created}");
        Ok(())
    }

    fn rest(&self, route: &str, options: &[&str]) -> Result<Value> {
        let options = [&["--cookie", "cookies", "--header", &self.nonce_header], options].concat();
        let body = self.browser.request(&options, &format!("/?rest_route=/wp/v2/{route}"))?;
        serde_json::from_str(&body).with_context(|| format!("WordPress answered {body:.200}"))
    }

    fn list(&self, route: &str) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        loop {
            let page = format!("{route}&orderby=id&order=asc&per_page={PAGE_ITEMS}&offset={}", items.len());
            let page: Vec<Value> = serde_json::from_value(self.rest(&page, &[])?)?;
            items.extend_from_slice(&page);
            if page.len() < PAGE_ITEMS {
                return Ok(items);
            }
        }
    }
}

/// Generates an upload's content: one unique line of a few KiB.
pub fn upload(number: u64) -> String {
    format!("This is upload {number}. ").repeat(300)
}

/// The numbers up to `last` whose [`upload`] is among the files.
pub fn intact_uploads(files: &[String], last: u64) -> BTreeSet<u64> {
    let files: BTreeSet<&String> = files.iter().collect();
    (1..=last).filter(|number| files.contains(&upload(*number))).collect()
}
