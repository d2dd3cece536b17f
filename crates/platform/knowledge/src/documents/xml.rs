//! Reads XML piece by piece, so that the memory holds one row or paragraph, and not the file.

use std::{
    collections::HashMap,
    io::{BufReader, Cursor, Read},
    str::FromStr,
};

use anyhow::{Context, Result, ensure};
use quick_xml::{
    Reader,
    escape::unescape,
    events::{BytesStart, Event},
};
use zip::ZipArchive;

use crate::passages::TEXT_BYTES_MAX;

pub(crate) const DAMAGED: &str = "is damaged: save it again";
/// Office programs wrap each text in about ten times as much markup.
const PART_BYTES_MAX: u64 = 10 * TEXT_BYTES_MAX as u64;
/// Limits of one row or paragraph.
const DEPTH_MAX: usize = 200;
const ELEMENTS_MAX: usize = 1_000_000;

pub(crate) type Archive<'a> = ZipArchive<Cursor<&'a [u8]>>;

/// An element, or a text, which has no name. Names have no prefixes.
#[derive(Default)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) text: String,
    attributes: Vec<(String, String)>,
    pub(crate) children: Vec<Element>,
}

impl Element {
    fn of(tag: &BytesStart<'_>) -> Self {
        let mut attributes = Vec::new();
        for it in tag.attributes().with_checks(false).flatten() {
            let value = unescape(&it.value).map_or_else(|_| it.value.to_string(), String::from);
            attributes.push((it.key.local_name().as_ref().into(), value));
        }
        Self { name: tag.local_name().as_ref().into(), attributes, ..Self::default() }
    }

    pub(crate) fn get(&self, attribute: &str) -> Option<&str> {
        self.attributes.iter().find(|it| it.0 == attribute).map(|it| it.1.as_str())
    }

    pub(crate) fn number<T: FromStr>(&self, attribute: &str) -> Option<T> {
        self.get(attribute)?.parse().ok()
    }

    pub(crate) fn is_set(&self, attribute: &str) -> bool {
        matches!(self.get(attribute), Some("1" | "true"))
    }

    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |it| it.name == name)
    }

    pub(crate) fn child(&self, name: &'static str) -> Option<&Self> {
        self.all(name).next()
    }

    /// Returns the setting of a child such as `<vertAlign val="superscript"/>`.
    pub(crate) fn setting(&self, name: &'static str) -> Option<&str> {
        self.child(name)?.get("val")
    }

    /// Returns the state of a child such as `<strike/>` or `<strike val="0"/>`.
    pub(crate) fn switch(&self, name: &'static str) -> Option<bool> {
        Some(!matches!(self.child(name)?.get("val"), Some("0" | "false" | "off")))
    }

    pub(crate) fn own_text(&self) -> String {
        self.children.iter().map(|it| it.text.as_str()).collect()
    }
}

/// Visits the elements named in `whole` with their children, and all others at their start and
/// their end. The name of an end begins with `/`.
pub(crate) fn walk(
    source: impl Read,
    whole: &[&str],
    mut visit: impl FnMut(Element) -> Result<()>,
) -> Result<()> {
    let mut reader = Reader::from_reader(BufReader::new(source.take(PART_BYTES_MAX)));
    reader.config_mut().expand_empty_elements = true;
    let mut open: Vec<Element> = Vec::new();
    let mut elements = 0;
    let mut buffer = Vec::new();
    loop {
        buffer.clear();
        elements = if open.is_empty() { 0 } else { elements + 1 };
        ensure!(
            open.len() < DEPTH_MAX && elements < ELEMENTS_MAX,
            "has a row or a paragraph that is too large: divide it"
        );
        let event = reader.read_event_into(&mut buffer);
        ensure!(reader.buffer_position() < PART_BYTES_MAX, "has too much text: divide it");
        let text = |text: &str| Element { text: text.into(), ..Element::default() };
        let element = match event.context(DAMAGED)? {
            Event::Start(tag) if open.is_empty() && !whole.contains(&tag.local_name().as_ref()) => {
                Element::of(&tag)
            }
            Event::Start(tag) => {
                open.push(Element::of(&tag));
                continue;
            }
            Event::End(tag) => open.pop().unwrap_or_else(|| Element {
                name: format!("/{}", tag.local_name().as_ref()),
                ..Element::default()
            }),
            Event::Text(it) => text(&it),
            Event::CData(it) => text(&it),
            Event::GeneralRef(name) => text(&unescape(&format!("&{};", &*name)).context(DAMAGED)?),
            Event::Eof => return open.is_empty().then_some(()).context(DAMAGED),
            _ => continue,
        };
        match open.last_mut() {
            Some(parent) => parent.children.push(element),
            None => visit(element)?,
        }
    }
}

/// Opens a part. Some programs write the names in another case, or with backslashes.
pub(crate) fn part<'a>(archive: &'a mut Archive<'_>, name: &str) -> Option<impl Read + 'a> {
    let index = archive.index_for_name(name).or_else(|| {
        let is_named = |it: &str| it.replace('\\', "/").eq_ignore_ascii_case(name);
        archive.file_names().position(|it| it.is_ok_and(|it| is_named(&it)))
    })?;
    Some(Box::new(archive.by_index(index).ok()?) as Box<dyn Read + 'a>)
}

/// Returns the `Relationship` elements of a part by their ids.
pub(crate) fn relations(archive: &mut Archive<'_>, name: &str) -> Result<HashMap<String, Element>> {
    let (folder, file) = name.split_at(name.rfind('/').map_or(0, |at| at + 1));
    let mut all = HashMap::new();
    if let Some(source) = part(archive, &format!("{folder}_rels/{file}.rels")) {
        walk(source, &[], |it| {
            all.extend(it.get("Id").map(String::from).map(|id| (id, it)));
            Ok(())
        })?;
    }
    Ok(all)
}
