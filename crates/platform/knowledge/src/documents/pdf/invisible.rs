//! Takes the text out of a PDF that nobody sees, as far as that is known without rendering.
//!
//! Such text is unpainted, transparent, tiny, white on white, or under a patch with another text.
//! It stays in the file with an empty replacement text, so that the words after it keep their
//! places. Poppler itself leaves out the text outside the page, and `pictures.rs` finds the rest.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use pdf_extract::{
    Dictionary, Document, Object, ObjectId, Stream,
    content::{Content, Operation},
    dictionary,
};

use super::{
    NO_PDF,
    drawings::{MARKS_MAX, Matrix, inherited, numbers, point, product},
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
    /// True if paint may let the page shine through, or is clipped to another shape than a box.
    is_partial: bool,
    clip: Option<Area>,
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
    /// Each text with a point in its first letter.
    texts: Vec<(Place, Area)>,
    /// The opaque boxes, each with the number of texts before it.
    patches: Vec<(Area, usize)>,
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

/// Returns the part of an area that a clipping box leaves; an inverted area for no part.
fn clipped(area: Area, clip: Option<Area>) -> Area {
    clip.map_or(area, |it| Area {
        left: area.left.max(it.left),
        right: area.right.min(it.right),
        top: area.top.max(it.top),
        bottom: area.bottom.min(it.bottom),
    })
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

fn is_text(operation: &Operation) -> bool {
    matches!(operation.operator.as_str(), "Tj" | "TJ" | "'" | "\"")
}

fn is_named(object: Option<&Object>, name: &str) -> bool {
    object.is_some_and(|it| it.as_name().is_ok_and(|it| it == name.as_bytes()))
}

impl Pen {
    fn follow(&mut self, operation: &Operation, values: &[f32], resources: Resources<'_>) {
        if operation.operator == "gs" {
            let entry = |key: &str| resources.entry("ExtGState", operation, key);
            let differs = |key, usual| entry(key).is_some() && !is_named(entry(key), usual);
            self.is_partial |= differs("BM", "Normal")
                || differs("SMask", "None")
                || entry("ca").is_some_and(|it| it.as_float().is_ok_and(|it| it < 1.0));
        }
        // A pattern can have holes.
        self.is_partial |= operation.operator == "scn" && values.len() < operation.operands.len();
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
        let size: f32 = pen.size.unwrap_or(0.0);
        self.texts.push((place, point(matrix, size / 4.0, size / 3.0)));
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

    /// Notes a path that clips or is filled. `is_box` is true if the path is one upright rectangle.
    fn add_path(&mut self, operator: &str, pen: &mut Pen, path: &[Area], is_box: bool) {
        let area: Option<Area> = path.first().filter(|_| is_box).map(|it| clipped(*it, pen.clip));
        match (operator, area) {
            ("W" | "W*", Some(area)) => pen.clip = Some(area),
            ("W" | "W*", None) => pen.is_partial = true,
            ("f" | "f*" | "F" | "B" | "B*" | "b" | "b*", Some(area))
                if !pen.is_partial && self.patches.len() < MARKS_MAX =>
            {
                self.patches.push((area, self.texts.len()));
            }
            _ => {}
        }
    }

    /// Notes the texts under a patch that has a text of its own, such as a corrected price. A
    /// picture of the page cannot tell whose ink it shows there.
    fn find_replaced(&mut self) {
        for (area, count) in &self.patches {
            let (earlier, later) = self.texts.split_at(*count);
            let is_inside = |(_, at): &&(Place, Area)| {
                (area.left..area.right).contains(&at.left)
                    && (area.top..area.bottom).contains(&at.top)
            };
            if later.iter().any(|it| is_inside(&it)) {
                self.unseen.extend(earlier.iter().filter(is_inside).map(|it| it.0));
            }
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
        let mut last_box: Option<Area> = None;
        for (index, operation) in content.operations.iter().enumerate() {
            let values: Vec<f32> = numbers(&operation.operands);
            pen.follow(operation, &values, with);
            let is_upright: bool = pen.matrix[1] == 0.0 && pen.matrix[2] == 0.0;
            let is_box: bool = is_upright && path.len() == 1 && path.first() == last_box.as_ref();
            self.add_path(&operation.operator, &mut pen, &path, is_box);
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
                ("re", &[x, y, w, h]) => {
                    path.push(*last_box.insert(rectangle(pen.matrix, [x, y, w, h])))
                }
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
            if is_text(operation) {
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
        if let Some([left, bottom, right, top]) =
            entry("BBox").and_then(|it| <[f32; 4]>::try_from(numbers(it.as_array().ok()?)).ok())
        {
            let edges: Area = rectangle(pen.matrix, [left, bottom, right - left, top - bottom]);
            pen.clip = Some(clipped(edges, pen.clip));
        }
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
        } else {
            operations.push(operation);
        }
    }
    write(pdf, id, operations)
}

fn write(pdf: &mut Document, id: ObjectId, mut operations: Vec<Operation>) -> Result<()> {
    // The library cannot write an inline image.
    operations.retain(|it| it.operator != "BI");
    let content: Vec<u8> = Content { operations }.encode()?;
    if let Object::Stream(form) = pdf.get_object_mut(id)? {
        form.set_plain_content(content);
    } else {
        let stream: ObjectId = pdf.add_object(Stream::new(Dictionary::new(), content));
        pdf.get_dictionary_mut(id)?.set("Contents", stream);
    }
    Ok(())
}

fn saved(pdf: &mut Document) -> Result<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::new();
    pdf.save_to(&mut bytes)?;
    Ok(bytes)
}

/// The versions of a file that Poppler gets, and what is known of its pages.
#[derive(Default)]
pub(super) struct Versions {
    /// The file without its invisible text; none if there is no such text.
    pub(super) cleaned: Option<Vec<u8>>,
    /// The file without any text.
    pub(super) bare: Vec<u8>,
    pub(super) with_unseen: Vec<u32>,
    pub(super) with_images: Vec<u32>,
}

pub(super) fn prepare(bytes: &[u8]) -> Result<Versions> {
    let mut pdf = Document::load_mem(bytes).context(NO_PDF)?;
    ensure!(!pdf.is_encrypted(), "has a password: save it without one");
    let mut found: BTreeMap<ObjectId, Vec<usize>> = BTreeMap::new();
    let mut with_text: BTreeSet<ObjectId> = BTreeSet::new();
    let mut versions = Versions::default();
    for (number, id) in pdf.get_pages() {
        let resources =
            pdf.get_dictionary(id).ok().and_then(|it| inherited(&pdf, it, b"Resources"));
        let mut page = Page::default();
        page.draw(id, Pen { matrix: IDENTITY, ..Pen::default() }, Resources(&pdf, resources), 0)?;
        page.find_replaced();
        let is_off_scans =
            |it: &&(Place, Area)| !page.images.iter().any(|area| covers(*area, it.1));
        page.unseen.extend(page.unpainted.iter().filter(is_off_scans).map(|it| it.0));
        versions.with_unseen.extend((!page.unseen.is_empty()).then_some(number));
        versions.with_images.extend((!page.images.is_empty()).then_some(number));
        with_text.extend(page.texts.iter().map(|((id, _), _)| *id));
        page.unseen.into_iter().for_each(|(id, index)| found.entry(id).or_default().push(index));
    }
    for (id, mut indexes) in found {
        indexes.sort_unstable();
        blank(&mut pdf, id, &indexes)?;
    }
    if !versions.with_unseen.is_empty() {
        versions.cleaned = Some(saved(&mut pdf)?);
    }
    for id in with_text {
        let mut content = Content::decode(&content_of(&pdf, id)?).context(NO_PDF)?;
        content.operations.retain(|it| !is_text(it));
        write(&mut pdf, id, content.operations)?;
    }
    // The fields of a form have text, too.
    for id in pdf.get_pages().into_values() {
        pdf.get_dictionary_mut(id)?.remove(b"Annots");
    }
    versions.bare = saved(&mut pdf)?;
    Ok(versions)
}
