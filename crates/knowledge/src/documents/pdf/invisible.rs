//! Takes the text out of a PDF that nobody sees, as far as that is known without rendering.
//!
//! Such text is unpainted, transparent, tiny, or white on white. It stays in the file with an empty
//! replacement text, so that the words after it keep their places. Poppler itself leaves out the
//! text outside the page.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use pdf_extract::{
    Dictionary, Document, Object, ObjectId, Stream,
    content::{Content, Operation},
    dictionary,
};

use super::{
    NO_PDF,
    drawings::{Matrix, inherited, numbers, point, product},
    words::Area,
};

/// Nobody reads letters below this size, in points.
const SIZE_MIN: f32 = 1.5;
/// A colour counts as white from this share of full light on.
const WHITE_MIN: f32 = 0.94;
/// Limits forms inside forms, which could be a circle.
const DEPTH_MAX: usize = 10;
/// Most operations on one page, with those of its forms.
const OPERATIONS_MAX: usize = 5_000_000;
const IDENTITY: Matrix = [1.0, 0.0, 0.0, 1.0, 0.0, 0.0];
/// The mode in which text is not painted. Text recognition (OCR) lays such text over a scan.
const UNPAINTED: i64 = 3;

/// The part of the graphics state that decides whether text is seen.
#[derive(Clone, Copy, Default)]
struct Pen {
    matrix: Matrix,
    is_white: bool,
    /// True in a colour space whose numbers are amounts of ink, or places in a palette.
    has_special_colors: bool,
    is_clear: bool,
    mode: i64,
    /// None in a font of type 3, which has a scale of its own.
    size: Option<f32>,
    leading: f32,
}

/// An operation, by the page or form that has it and by its index there.
type Place = (ObjectId, usize);

#[derive(Default)]
struct Page {
    /// The painted areas from the bottom up, each with true if it is white.
    grounds: Vec<(Area, bool)>,
    images: Vec<Area>,
    unseen: Vec<Place>,
    unpainted: Vec<(Place, Area)>,
    operations: usize,
}

fn is_white(color: &[f32]) -> bool {
    match color.len() {
        1 | 3 => color.iter().all(|light| *light >= WHITE_MIN),
        4 => color.iter().all(|ink| *ink <= 1.0 - WHITE_MIN),
        _ => false,
    }
}

fn covers(area: Area, at: Area) -> bool {
    (area.left - 1.0..area.right + 1.0).contains(&at.left)
        && (area.top - 1.0..area.bottom + 1.0).contains(&at.top)
}

fn rectangle(matrix: Matrix, [x, y, width, height]: [f32; 4]) -> Area {
    let corner = |x, y| point(matrix, x, y);
    let lower: Area = corner(x, y).with(corner(x + width, y));
    lower.with(corner(x, y + height)).with(corner(x + width, y + height))
}

/// The resources of a page or a form.
#[derive(Clone, Copy)]
struct Resources<'a>(&'a Document, Option<&'a Object>);

impl<'a> Resources<'a> {
    /// Returns the resource that an operation names, with its id.
    fn get(self, kind: &str, operation: &Operation) -> Option<(Option<ObjectId>, &'a Object)> {
        let all =
            self.1?.as_dict().ok()?.get_deref(kind.as_bytes(), self.0).ok()?.as_dict().ok()?;
        self.0.dereference(all.get(operation.operands.first()?.as_name().ok()?).ok()?).ok()
    }

    fn entry(self, kind: &str, operation: &Operation, key: &str) -> Option<&'a Object> {
        self.get(kind, operation)?.1.as_dict().ok()?.get_deref(key.as_bytes(), self.0).ok()
    }
}

fn is_named(object: Option<&Object>, name: &str) -> bool {
    object.is_some_and(|it| it.as_name().is_ok_and(|it| it == name.as_bytes()))
}

impl Pen {
    fn follow(&mut self, operation: &Operation, values: &[f32], resources: Resources<'_>) {
        match (operation.operator.as_str(), values) {
            ("cm", &[a, b, c, d, e, f]) => self.matrix = product(self.matrix, [a, b, c, d, e, f]),
            ("g" | "rg" | "k", _) => {
                (self.is_white, self.has_special_colors) = (is_white(values), false);
            }
            ("cs", _) => {
                let space = resources.get("ColorSpace", operation);
                let family = space.and_then(|it| it.1.as_array().ok()?.first());
                let special = ["Separation", "DeviceN", "Indexed", "Lab", "Pattern"];
                self.has_special_colors = special.iter().any(|name| is_named(family, name));
                self.is_white = false;
            }
            ("sc" | "scn", _) => self.is_white = !self.has_special_colors && is_white(values),
            ("gs", _) if let Some(opacity) = resources.entry("ExtGState", operation, "ca") => {
                self.is_clear = opacity.as_float().is_ok_and(|it| it <= 1.0 - WHITE_MIN);
            }
            ("Tf", &[size]) => {
                let has_scale = is_named(resources.entry("Font", operation, "Subtype"), "Type3");
                self.size = (!has_scale).then_some(size);
            }
            ("Tr", _) if let Some(Object::Integer(mode)) = operation.operands.first() => {
                self.mode = *mode
            }
            ("TL", &[leading]) => self.leading = leading,
            ("TD", &[_, y]) => self.leading = -y,
            _ => {}
        }
    }
}

impl Page {
    /// Judges a text by the beginning of its line.
    fn add_text(&mut self, place: Place, pen: Pen, line: Matrix) {
        let matrix: Matrix = product(pen.matrix, line);
        let at: Area = point(matrix, 0.0, 0.0);
        let is_tiny = pen.size.is_some_and(|it| it.abs() * matrix[2].hypot(matrix[3]) < SIZE_MIN);
        let is_on_white = || self.grounds.iter().rfind(|it| covers(it.0, at)).is_none_or(|it| it.1);
        // The other modes draw an outline, or cut the letters out of later paint.
        let is_only_filled: bool = pen.mode == 0;
        if pen.mode == UNPAINTED || is_only_filled && pen.is_clear {
            self.unpainted.push((place, at));
        } else if is_tiny || is_only_filled && pen.is_white && is_on_white() {
            self.unseen.push(place);
        }
    }

    fn add_image(&mut self, pen: Pen) {
        let area: Area = rectangle(pen.matrix, [0.0, 0.0, 1.0, 1.0]);
        self.images.push(area);
        self.grounds.push((area, false));
    }

    fn draw(
        &mut self,
        id: ObjectId,
        mut pen: Pen,
        with: Resources<'_>,
        depth: usize,
    ) -> Result<()> {
        let content = Content::decode(&content_of(with.0, id)?).context(NO_PDF)?;
        self.operations += content.operations.len() + 1;
        ensure!(self.operations < OPERATIONS_MAX, "has a page with too many drawings: divide it");
        let mut saved: Vec<Pen> = Vec::new();
        let mut path: Vec<Area> = Vec::new();
        let mut line: Matrix = IDENTITY;
        for (index, operation) in content.operations.iter().enumerate() {
            let values: Vec<f32> = numbers(&operation.operands);
            pen.follow(operation, &values, with);
            let moved = |x, y| product(line, [1.0, 0.0, 0.0, 1.0, x, y]);
            match (operation.operator.as_str(), &values[..]) {
                ("q", _) => saved.push(pen),
                ("Q", _) => pen = saved.pop().unwrap_or(pen),
                ("BT", _) => line = IDENTITY,
                ("Tm", &[a, b, c, d, e, f]) => line = [a, b, c, d, e, f],
                ("Td" | "TD", &[x, y]) => line = moved(x, y),
                ("T*" | "'" | "\"", _) => line = moved(0.0, -pen.leading),
                ("m", &[x, y]) => path.push(point(pen.matrix, x, y)),
                ("l" | "c" | "v" | "y", &[.., x, y]) if let Some(last) = path.last_mut() => {
                    *last = last.with(point(pen.matrix, x, y));
                }
                ("re", &[x, y, w, h]) => path.push(rectangle(pen.matrix, [x, y, w, h])),
                ("f" | "f*" | "F" | "B" | "B*" | "b" | "b*", _) if !pen.is_clear => {
                    self.grounds.extend(path.drain(..).map(|area| (area, pen.is_white)));
                }
                ("f" | "f*" | "F" | "B" | "B*" | "b" | "b*" | "S" | "s" | "n", _) => path.clear(),
                // A gradient fills the clipping path, which may be the whole page.
                ("sh", _) => {
                    self.grounds.push((rectangle(IDENTITY, [-1e6, -1e6, 2e6, 2e6]), false))
                }
                ("BI", _) => self.add_image(pen),
                ("Do", _)
                    if let Some((Some(id), Object::Stream(it))) =
                        with.get("XObject", operation) =>
                {
                    self.draw_object(id, &it.dict, pen, with, depth)?;
                }
                _ => {}
            }
            if matches!(operation.operator.as_str(), "Tj" | "TJ" | "'" | "\"") {
                self.add_text((id, index), pen, line);
            }
        }
        Ok(())
    }

    fn draw_object(
        &mut self,
        id: ObjectId,
        object: &Dictionary,
        mut pen: Pen,
        outer: Resources<'_>,
        depth: usize,
    ) -> Result<()> {
        let entry = |key: &str| object.get_deref(key.as_bytes(), outer.0).ok();
        if !is_named(entry("Subtype"), "Form") {
            self.add_image(pen);
            return Ok(());
        }
        ensure!(depth < DEPTH_MAX, NO_PDF);
        let own = entry("Matrix").and_then(|it| numbers(it.as_array().ok()?).try_into().ok());
        pen.matrix = product(pen.matrix, own.unwrap_or(IDENTITY));
        self.draw(id, pen, Resources(outer.0, entry("Resources").or(outer.1)), depth + 1)
    }
}

fn content_of(pdf: &Document, id: ObjectId) -> Result<Vec<u8>> {
    match pdf.get_object(id) {
        Ok(Object::Stream(form)) => form.get_plain_content(),
        _ => pdf.get_page_content(id),
    }
    .context(NO_PDF)
}

/// Gives the operations with these ascending indexes an empty replacement text.
fn blank(pdf: &mut Document, id: ObjectId, indexes: &[usize]) -> Result<()> {
    let content = Content::decode_strict(&content_of(pdf, id)?).context(NO_PDF)?;
    let empty = dictionary! { "ActualText" => Object::string_literal("") };
    let begin = Operation::new("BDC", vec!["Span".into(), empty.into()]);
    let mut operations: Vec<Operation> = Vec::new();
    for (index, operation) in content.operations.into_iter().enumerate() {
        if indexes.binary_search(&index).is_ok() {
            operations.extend([begin.clone(), operation, Operation::new("EMC", Vec::new())]);
        } else if operation.operator != "BI" {
            // The library cannot write an inline image, and the text needs none.
            operations.push(operation);
        }
    }
    let content: Vec<u8> = Content { operations }.encode()?;
    if let Object::Stream(form) = pdf.get_object_mut(id)? {
        form.set_plain_content(content);
    } else {
        let stream: ObjectId = pdf.add_object(Stream::new(Dictionary::new(), content));
        pdf.get_dictionary_mut(id)?.set("Contents", stream);
    }
    Ok(())
}

/// Returns the file without its invisible text, and the pages that had some; none if there is none.
pub(super) fn remove(bytes: &[u8]) -> Result<Option<(Vec<u8>, Vec<u32>)>> {
    let mut pdf = Document::load_mem(bytes).context(NO_PDF)?;
    ensure!(!pdf.is_encrypted(), "has a password: save it without one");
    let mut found: BTreeMap<ObjectId, Vec<usize>> = BTreeMap::new();
    let mut pages: Vec<u32> = Vec::new();
    for (number, id) in pdf.get_pages() {
        let resources =
            pdf.get_dictionary(id).ok().and_then(|it| inherited(&pdf, it, b"Resources"));
        let mut page = Page::default();
        page.draw(id, Pen { matrix: IDENTITY, ..Pen::default() }, Resources(&pdf, resources), 0)?;
        let is_off_scans =
            |it: &&(Place, Area)| !page.images.iter().any(|area| covers(*area, it.1));
        page.unseen.extend(page.unpainted.iter().filter(is_off_scans).map(|it| it.0));
        pages.extend((!page.unseen.is_empty()).then_some(number));
        page.unseen.into_iter().for_each(|(id, index)| found.entry(id).or_default().push(index));
    }
    if pages.is_empty() {
        return Ok(None);
    }
    for (id, mut indexes) in found {
        indexes.sort_unstable();
        blank(&mut pdf, id, &indexes)?;
    }
    let mut bytes: Vec<u8> = Vec::new();
    pdf.save_to(&mut bytes)?;
    Ok(Some((bytes, pages)))
}
