//! The pages of a PDF, from which the reader takes invisible text before Poppler gets them.
#![allow(clippy::duplicate_mod, reason = "the reader of documents keeps these modules private")]

#[path = "../../../crates/platform/knowledge/src/documents/pdf/blocks.rs"]
mod blocks;
#[path = "../../../crates/platform/knowledge/src/documents/pdf/drawings.rs"]
mod drawings;
#[path = "../../../crates/platform/knowledge/src/documents/pdf/invisible.rs"]
mod invisible;
#[path = "../../../crates/platform/knowledge/src/documents/pdf/layout.rs"]
mod layout;
#[path = "../../../crates/platform/knowledge/src/documents/pdf/ligatures.rs"]
mod ligatures;
#[path = "../../../crates/platform/knowledge/src/documents/pdf/words.rs"]
mod words;

use pdf_extract::{Document, Object, ObjectId, Stream, content::Content, dictionary};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[only_text_leaves_a_page];

/// Replaces its namesake in the module that starts Poppler.
const NO_PDF: &str = "is no PDF";
/// Each page begins with a white text on white paper.
const HIDDEN: &str = "q 1 g BT /F 9 Tf 50 50 Td (hidden) Tj ET Q\n";
/// A page may draw its form many times, so that the work grows with the square of the size.
const BYTES_MAX: usize = 1_024;

/// Wraps the contents of a page and of its form, because mutations rarely survive a PDF's offsets.
fn file(page: &str, form: &str) -> Vec<u8> {
    let mut pdf: Document = Document::with_version("1.4");
    let numbers = |all: &[i32]| -> Vec<Object> { all.iter().map(|it| Object::from(*it)).collect() };
    let about = dictionary! {
        "Subtype" => "Form",
        "BBox" => numbers(&[0, 0, 300, 400]),
        "Matrix" => numbers(&[2, 0, 0, 2, 9, 9]),
    };
    let form: ObjectId = pdf.add_object(Stream::new(about, form.into()));
    let scan: ObjectId = pdf.add_object(Stream::new(dictionary! { "Subtype" => "Image" }, vec![0]));
    let content: ObjectId = pdf.add_object(Stream::new(dictionary! {}, page.into()));
    let resources = dictionary! {
        "Font" => dictionary! { "Drawn" => dictionary! { "Subtype" => "Type3" } },
        "ColorSpace" => dictionary! { "Ink" => vec![Object::from("Separation")] },
        "ExtGState" => dictionary! {
            "Clear" => dictionary! { "ca" => 0 },
            "Marker" => dictionary! { "BM" => "Multiply" },
        },
        "XObject" => dictionary! { "Form" => form, "Scan" => scan },
    };
    let pages: ObjectId = pdf.new_object_id();
    let page: ObjectId = pdf.add_object(dictionary! {
        "Type" => "Page", "Parent" => pages, "Contents" => content, "Resources" => resources,
    });
    let kids: Vec<Object> = vec![Object::from(page)];
    pdf.set_object(pages, dictionary! { "Type" => "Pages", "Kids" => kids, "Count" => 1 });
    let root: ObjectId = pdf.add_object(dictionary! { "Type" => "Catalog", "Pages" => pages });
    pdf.trailer.set("Root", root);
    let mut bytes: Vec<u8> = Vec::new();
    pdf.save_to(&mut bytes).expect("room");
    bytes
}

fn operators(content: &Content) -> Vec<String> {
    content.operations.iter().map(|it| it.operator.clone()).collect()
}

fn operators_of_page(bytes: &[u8]) -> Vec<String> {
    let pdf: Document = Document::load_mem(bytes).expect("a PDF");
    let page: ObjectId = pdf.get_pages().into_values().next().expect("a page");
    operators(&pdf.get_and_decode_page_content(page).expect("a content"))
}

fn without(mut all: Vec<String>, unwanted: &[&str]) -> Vec<String> {
    all.retain(|it| !unwanted.contains(&it.as_str()));
    all
}

/// An empty line separates the content of the page from that of its form.
fn only_text_leaves_a_page(input: &Input) -> Option<()> {
    const MARKS: &[&str] = &["BDC", "EMC"];
    // The library cannot write an inline image.
    let text: &str = input.text().filter(|it| it.len() <= BYTES_MAX && !it.contains("BI"))?;
    crate::resources::allow(32 << 20);
    let (page, form): (&str, &str) = text.split_once("\n\n").unwrap_or((text, ""));
    let page: String = [HIDDEN, page, "\n"].concat();
    let content: Content = Content::decode_strict(page.as_bytes()).ok()?;
    // The library cannot read all that it writes, such as very large numbers.
    let again: Content = Content::decode_strict(&content.encode().ok()?).ok()?;
    (operators(&again) == operators(&content)).then_some(())?;

    let versions: invisible::Versions = invisible::prepare(&file(&page, form)).ok()?;
    assert_eq!(versions.with_unseen, [1]);
    let cleaned: Vec<String> = operators_of_page(&versions.cleaned.expect("a hidden text"));
    assert_eq!(cleaned[..8], ["q", "g", "BT", "Tf", "Td", "BDC", "Tj", "EMC"]);
    let stated: Vec<String> = without(operators(&content), MARKS);
    assert_eq!(without(cleaned, MARKS), stated);
    // The two pictures of a page must differ in nothing but the text.
    let bare: Vec<String> = without(operators_of_page(&versions.bare), MARKS);
    assert_eq!(bare, without(stated, &["Tj", "TJ", "'", "\""]));
    Some(())
}
