//! Splits lists into pages.
//!
//! A page token is the name of the last record on its page. The lists of agents and events append
//! a fingerprint of their filters, so that a token continues no other list. A leader of another
//! release may get the token, so a list never changes the form of its tokens.

use std::ops::Bound;

use fleet_proto::{error::invalid_field, resource};
use fleet_types::{
    FleetName,
    limits::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX},
};
use prost::{Message, Name};
use tonic::Status;

use super::store::fingerprint;

/// Separates the name from the fingerprint. No record has this character in its name.
const SEPARATOR: char = '~';

/// Size in bytes from which on a page takes no further record, however many the caller asks for.
/// Clients accept 4 MiB by default, and every record is smaller than the remaining 1 MiB.
const PAGE_BYTES: usize = 3 << 20;

/// Reads the `parent` of a list. Returns none for `fleets/-`, which stands for all fleets.
pub fn listed_fleet(parent: &str) -> Result<Option<FleetName>, Status> {
    (parent != "fleets/-").then(|| resource::parse_fleet("parent", parent)).transpose()
}

/// The page that a caller asks for, while it is being filled.
pub struct Page<T> {
    size: usize,
    /// Name of the last record of the previous page; empty for the first page.
    after: String,
    /// Fingerprint of the filters, if the tokens of this list have one.
    filters: Option<String>,
    records: Vec<T>,
    bytes: usize,
    has_more: bool,
}

impl<T: Message> Page<T> {
    /// Returns an empty page for the paging fields of a request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a negative size.
    pub fn new(page_size: i32, page_token: &str) -> Result<Self, Status> {
        let size = usize::try_from(page_size).map_err(|_| {
            invalid_field("PAGE_SIZE_INVALID", "page_size", &page_size.to_string(), "is negative")
        })?;
        Ok(Self {
            size: if size == 0 { PAGE_SIZE_DEFAULT } else { size.min(PAGE_SIZE_MAX) },
            after: page_token.to_owned(),
            filters: None,
            records: Vec::new(),
            bytes: 0,
            has_more: false,
        })
    }

    /// Ties the tokens to `filters`, which is the request without its paging fields.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` when the caller's token continues another list.
    pub fn tied_to(mut self, filters: &impl Name) -> Result<Self, Status> {
        let filters = format!("{:016x}", fingerprint(filters));
        if !self.after.is_empty() {
            let (last, stated) = self.after.split_once(SEPARATOR).unwrap_or_default();
            if last.is_empty() || stated != filters {
                let why =
                    "belongs to a request with other fields: leave it out to begin a new list";
                return Err(invalid_field("PAGE_TOKEN_INVALID", "page_token", &self.after, why));
            }
            self.after = last.to_owned();
        }
        self.filters = Some(filters);
        Ok(self)
    }

    /// Returns the bound at which the page begins. `parse` turns a record's name into its key.
    ///
    /// # Errors
    /// The error of `parse`.
    pub fn start<K>(
        &self,
        parse: impl FnOnce(&str) -> Result<K, Status>,
    ) -> Result<Bound<K>, Status> {
        if self.after.is_empty() {
            return Ok(Bound::Unbounded);
        }
        parse(&self.after).map(Bound::Excluded)
    }

    /// Adds records until the page is full.
    pub fn fill(&mut self, records: impl IntoIterator<Item = T>) {
        for record in records {
            if self.records.len() == self.size || self.bytes >= PAGE_BYTES {
                self.has_more = true;
                return;
            }
            self.bytes += record.encoded_len();
            self.records.push(record);
        }
    }

    /// Returns whether a record did not fit, so that another page follows.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the records and the token of the next page, which is empty after the last page.
    pub fn finish(self, name: impl FnOnce(&T) -> &str) -> (Vec<T>, String) {
        let last = self.records.last().filter(|_| self.has_more).map(name);
        let token = match (last, self.filters) {
            (None, _) => String::new(),
            (Some(last), None) => last.to_owned(),
            (Some(last), Some(filters)) => format!("{last}{SEPARATOR}{filters}"),
        };
        (self.records, token)
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::{error::reason, v1::ListAgentsRequest};

    use super::*;

    fn start(page: &Page<String>) -> Bound<String> {
        page.start(|name| Ok(name.to_owned())).unwrap()
    }

    #[test]
    fn a_page_ends_with_its_size_or_its_bytes() {
        let texts = |count: usize, bytes: usize| (0..count).map(move |_| "x".repeat(bytes));
        for (all, size, expected) in [
            (texts(5, 1), 5, (5, false)),
            (texts(5, 1), 3, (3, true)),
            (texts(0, 1), 3, (0, false)),
            (texts(9, 1 << 20), 9, (3, true)),
            (texts(3, 1 << 20), 9, (3, false)),
            (texts(2_000, 1), 0, (PAGE_SIZE_DEFAULT, true)),
            (texts(2_000, 1), i32::MAX, (PAGE_SIZE_MAX, true)),
        ] {
            let mut page = Page::new(size, "").unwrap();
            page.fill(all);
            let (found, token) = page.finish(|text| text);
            assert_eq!((found.len(), !token.is_empty()), expected);
        }
        let refused = Page::<String>::new(-1, "").err().unwrap();
        assert_eq!(reason(&refused).as_deref(), Some("PAGE_SIZE_INVALID"));
    }

    #[test]
    fn a_plain_token_is_the_name_of_the_last_record() {
        let mut page = Page::new(1, "").unwrap();
        assert_eq!(start(&page), Bound::Unbounded);
        page.fill(["fleets/a", "fleets/b"].map(String::from));
        let (_, token) = page.finish(|name| name);
        assert_eq!(token, "fleets/a");
        assert_eq!(start(&Page::new(1, &token).unwrap()), Bound::Excluded(token));
    }

    #[test]
    fn a_tied_token_continues_only_its_own_list() {
        let page = |parent: &str, token: &str| {
            let filters = ListAgentsRequest { parent: parent.into(), ..Default::default() };
            Page::new(1, token)?.tied_to(&filters)
        };
        let last = "fleets/a/agents/x";
        let mut first = page("fleets/a", "").unwrap();
        first.fill([last, "fleets/a/agents/y"].map(String::from));
        let (_, token) = first.finish(|name| name);
        assert_eq!(token, "fleets/a/agents/x~7ea4423aa1a82f46", "released leaders read this form");
        let after_last = Bound::Excluded(last.to_owned());
        assert_eq!(start(&page("fleets/a", &token).unwrap()), after_last);
        assert!(page("fleets/a", last).is_err(), "a token needs its fingerprint");
        for other in ["fleets/b", "fleets/-"] {
            let refused = page(other, &token).err().unwrap();
            assert_eq!(reason(&refused).as_deref(), Some("PAGE_TOKEN_INVALID"));
        }
    }
}
