//! The pages that a router's visitors use most, and that a new release must therefore [serve too](crate::app::baseline).
//!
//! The check repeats these requests, so a page counts only if several visitors have read it without a login, and if nothing in its URL
//! suggests an action or a secret. The URLs go only to the server that runs the check. Messages have a page's [name](PopularPage::name).

use serde::{Deserialize, Serialize};

use super::{Purpose, Request, VISITORS_MIN};

/// Maximum number of pages that a router watches for one service, and that a check requests.
const WATCHED_MAX: usize = 64;
const CHECKED_MAX: usize = 8;
const TARGET_BYTES_MAX: usize = 200;
/// A word of this length may be a token. One with a digit may be so at half the length.
const TOKEN_BYTES_MIN: usize = 20;
/// The parameters that only select content.
const SELECTORS: [&str; 11] =
    ["cat", "category", "id", "itemid", "lang", "option", "p", "page", "page_id", "title", "view"];
/// Parts of URLs that may change something, even with GET.
const ACTIONS: &str = "activate add approve cancel clear confirm create cron delete disable enable flush import install \
    logoff logout migrate purge remove reset run save send setup signout subscribe sync toggle token update upgrade verify vote";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopularPage {
    pub host: String,
    /// The path and the query.
    pub target: String,
    pub views: u64,
}

impl PopularPage {
    /// The page's name in messages, without ids and without the query's values.
    pub fn name(&self) -> String {
        let request = Request {
            method: "GET",
            target: &self.target,
            visitor: 0,
            is_front_page: false,
            purpose: Purpose::Navigation,
            code: None,
        };
        request.path()
    }

    /// Adds up several routers' pages, and keeps the most used.
    pub fn most_used(pages: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut sums: Vec<Self> = Vec::new();
        for page in pages {
            match sums.iter_mut().find(|sum| sum.is_at(&page.host, &page.target)) {
                Some(sum) => sum.views += page.views,
                None => sums.push(page),
            }
        }

        sums.sort_by_key(|page| std::cmp::Reverse(page.views));
        sums.truncate(CHECKED_MAX);
        sums
    }

    fn is_at(&self, host: &str, target: &str) -> bool {
        self.target == target && self.host == host
    }
}

#[derive(Debug)]
struct WatchedPage {
    page: PopularPage,
    /// The first visitors, up to [`VISITORS_MIN`].
    readers: Vec<u32>,
}

#[derive(Debug, Default)]
pub struct Popularity(Vec<WatchedPage>);

impl Popularity {
    /// Counts a page that a visitor has got with a GET and without a login.
    pub fn count(&mut self, host: &str, target: &str, visitor: u32) {
        if let Some(known) = self.0.iter_mut().find(|known| known.page.is_at(host, target)) {
            known.page.views += 1;
            if known.readers.len() < VISITORS_MIN && !known.readers.contains(&visitor) {
                known.readers.push(visitor);
            }
            return;
        }
        if !is_plain(target) {
            return;
        }

        if self.0.len() >= WATCHED_MAX
            && let Some(least) = (0..self.0.len()).min_by_key(|index| self.0[*index].page.views)
        {
            self.0.remove(least);
        }
        let page = PopularPage { host: host.to_owned(), target: target.to_owned(), views: 1 };
        self.0.push(WatchedPage { page, readers: vec![visitor] });
    }

    /// Forgets the readers of a page that has failed. It counts again when several visitors have read it since.
    pub fn doubt(&mut self, host: &str, target: &str) {
        if let Some(known) = self.0.iter_mut().find(|known| known.page.is_at(host, target)) {
            known.readers.clear();
        }
    }

    pub fn pages(&self) -> Vec<PopularPage> {
        let shared = self.0.iter().filter(|known| known.readers.len() >= VISITORS_MIN);
        PopularPage::most_used(shared.map(|known| known.page.clone()))
    }
}

/// Whether a URL seems only to select content.
fn is_plain(target: &str) -> bool {
    if target.len() > TARGET_BYTES_MAX {
        return false;
    }

    let target = target.to_ascii_lowercase();
    let is_selector = |pair: &str| pair.split_once('=').is_some_and(|(name, _)| SELECTORS.contains(&name));
    let only_selects = target.split_once('?').is_none_or(|(_, query)| query.split('&').all(is_selector));

    let is_suspect = |word: &str| {
        let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
        let token_bytes_min = if has_digit { TOKEN_BYTES_MIN / 2 } else { TOKEN_BYTES_MIN };
        word.len() >= token_bytes_min
            || ACTIONS.split(' ').any(|action| word.starts_with(action) || word.ends_with(action))
    };
    only_selects && !target.split(|letter: char| !letter.is_ascii_alphanumeric()).any(is_suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(popularity: &mut Popularity, target: &str, visitors: &[u32]) {
        for visitor in visitors {
            popularity.count("town.example", target, *visitor);
        }
    }

    fn names(popularity: &Popularity) -> Vec<String> {
        popularity.pages().iter().map(PopularPage::name).collect()
    }

    #[test]
    fn only_harmless_pages_that_several_visitors_have_read_are_repeated() {
        let mut popularity = Popularity::default();
        read(&mut popularity, "/news/17", &[1, 2, 3]);
        read(&mut popularity, "/index.php?title=Ana", &[1, 2, 3, 4]);
        read(&mut popularity, "/mine", &[1, 1, 1, 2, 2]);
        for target in
            ["/wp-cron.php", "/?page=Logout", "/?on", "/a?key=b", "/s/x7Kq92LmPw", "/newsletter/unsubscribe"]
        {
            read(&mut popularity, target, &[1, 2, 3]);
        }
        assert_eq!(names(&popularity), ["/index.php?title=*", "/news/*"]);

        popularity.doubt("town.example", "/news/17");
        assert_eq!(names(&popularity), ["/index.php?title=*"]);
    }

    #[test]
    fn a_crawler_displaces_no_popular_page() {
        let mut popularity = Popularity::default();
        read(&mut popularity, "/news", &[1, 2, 3]);
        for number in 0..1000 {
            read(&mut popularity, &format!("/archive/{number}"), &[9]);
        }
        assert_eq!((names(&popularity), popularity.0.len()), (vec!["/news".to_owned()], WATCHED_MAX));
    }
}
