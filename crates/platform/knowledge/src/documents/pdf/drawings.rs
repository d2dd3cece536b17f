//! Gives the words of a page what Poppler's text lacks: lines that strike them, and links.

use pdf_extract::{Dictionary, Document, Object, ObjectId, content::Content};

use super::{
    ligatures,
    words::{Area, Word},
};

/// A thicker rectangle, in points, is a background.
const LINE_WIDTH_MAX: f32 = 2.5;
/// Further lines and links of a page belong to a map or a drawing.
pub(super) const MARKS_MAX: usize = 5_000;

pub(super) type Matrix = [f32; 6];

pub(super) fn numbers(objects: &[Object]) -> Vec<f32> {
    objects.iter().filter_map(|it| it.as_float().ok()).collect()
}

pub(super) fn point([a, b, c, d, e, f]: Matrix, x: f32, y: f32) -> Area {
    let left = a * x + c * y + e;
    let top = b * x + d * y + f;
    Area { left, right: left, top, bottom: top }
}

/// Returns the transformation that applies `inner` first, and then `outer`.
pub(super) fn product(outer: Matrix, inner: Matrix) -> Matrix {
    let [a, b, c, d, e, f] = inner;
    let linear = [outer[0], outer[1], outer[2], outer[3], 0.0, 0.0];
    let [x, y, origin] = [point(linear, a, b), point(linear, c, d), point(outer, e, f)];
    [x.left, x.top, y.left, y.top, origin.left, origin.top]
}

/// Returns an entry of a page, or of the nearest group of pages that has it.
pub(super) fn inherited<'a>(
    pdf: &'a Document,
    page: &'a Dictionary,
    key: &[u8],
) -> Option<&'a Object> {
    let parent = |it: &&'a Dictionary| it.get_deref(b"Parent", pdf).ok()?.as_dict().ok();
    std::iter::successors(Some(page), parent).take(20).find_map(|it| it.get_deref(key, pdf).ok())
}

/// Returns the transformation from the coordinates of a page to those of Poppler's words.
fn page_matrix(pdf: &Document, page: &Dictionary) -> Option<Matrix> {
    let edges = inherited(pdf, page, b"CropBox").or_else(|| inherited(pdf, page, b"MediaBox"))?;
    let [left, bottom, right, top] = numbers(edges.as_array().ok()?).try_into().ok()?;
    let degrees = inherited(pdf, page, b"Rotate").and_then(|it| it.as_i64().ok()).unwrap_or(0);
    Some(match degrees.rem_euclid(360) {
        0 => [1.0, 0.0, 0.0, -1.0, -left, top],
        90 => [0.0, 1.0, 1.0, 0.0, -bottom, -left],
        180 => [-1.0, 0.0, 0.0, 1.0, right, -bottom],
        _ => [0.0, -1.0, -1.0, 0.0, top, right],
    })
}

fn thin_lines(content: &Content, mut matrix: Matrix) -> Vec<Area> {
    let mut saved = Vec::new();
    let mut path: Vec<Area> = Vec::new();
    let mut lines = Vec::new();
    for operation in &content.operations {
        match (operation.operator.as_str(), &numbers(&operation.operands)[..]) {
            ("q", _) => saved.push(matrix),
            ("Q", _) => matrix = saved.pop().unwrap_or(matrix),
            ("cm", &[a, b, c, d, e, f]) => matrix = product(matrix, [a, b, c, d, e, f]),
            ("m", &[x, y]) => path.push(point(matrix, x, y)),
            ("l" | "c" | "v" | "y", &[.., x, y]) if let Some(last) = path.last_mut() => {
                *last = last.with(point(matrix, x, y));
            }
            ("re", &[x, y, width, height]) => {
                path.push(point(matrix, x, y).with(point(matrix, x + width, y + height)))
            }
            ("S" | "s" | "f" | "f*" | "F" | "B" | "B*" | "b" | "b*", _) => lines.append(&mut path),
            ("n", _) => path.clear(),
            _ => {}
        }
    }
    lines.retain(|it| it.height() < LINE_WIDTH_MAX && it.width() > LINE_WIDTH_MAX);
    lines.truncate(MARKS_MAX);
    lines
}

fn link(pdf: &Document, annotation: &Dictionary, matrix: Matrix) -> Option<(Area, String)> {
    let action = annotation.get_deref(b"A", pdf).ok()?.as_dict().ok()?;
    let address = String::from_utf8_lossy(action.get_deref(b"URI", pdf).ok()?.as_str().ok()?);
    let edges = numbers(annotation.get_deref(b"Rect", pdf).ok()?.as_array().ok()?);
    let [left, bottom, right, top] = edges.try_into().ok()?;
    Some((point(matrix, left, bottom).with(point(matrix, right, top)), address.into()))
}

/// Divides a word at the ends of a line through it. The letters count as equally wide.
fn strike(word: Word, lines: &[Area]) -> Vec<Word> {
    let area = word.area;
    let crosses = |it: &&Area| {
        (0.35..0.7).contains(&((it.middle() - area.top) / area.height()))
            && it.left < area.right
            && area.left < it.right
    };
    let lines = Vec::from_iter(lines.iter().filter(crosses));
    if lines.is_empty() {
        return vec![word];
    }
    let step = area.width() / word.text.chars().count() as f32;
    let letter = |(at, letter): (usize, char)| {
        let left = area.left + at as f32 * step;
        let is_struck = lines.iter().any(|it| (it.left..it.right).contains(&(left + step / 2.0)));
        Word { is_struck, ..Word::new(Area { left, right: left + step, ..area }, letter.into()) }
    };
    word.text.chars().enumerate().map(letter).collect()
}

pub(super) fn apply(pdf: &Document, number: u32, page: ObjectId, words: &mut Vec<Word>) {
    let Some(matrix) = pdf.get_dictionary(page).ok().and_then(|it| page_matrix(pdf, it)) else {
        return;
    };
    ligatures::mend(pdf, number, matrix, words);
    if let Ok(content) = pdf.get_and_decode_page_content(page) {
        let mut lines = thin_lines(&content, matrix);
        // A line that strikes text begins and ends at that text.
        lines.retain(|line| {
            [line.left, line.right].iter().all(|end| {
                words.iter().any(|Word { area, .. }| {
                    (area.top..area.bottom).contains(&line.middle())
                        && (area.left - area.height()..area.right + area.height()).contains(end)
                })
            })
        });
        *words = words.drain(..).flat_map(|it| strike(it, &lines)).collect();
    }
    let annotations = pdf.get_page_annotations(page).unwrap_or_default();
    for (area, address) in annotations.iter().take(MARKS_MAX).filter_map(|it| link(pdf, it, matrix))
    {
        let is_inside = |it: &&mut Word| {
            (area.top..area.bottom).contains(&it.area.middle())
                && it.area.left < area.right - 1.0
                && area.left + 1.0 < it.area.right
        };
        if let Some(last) = words.iter_mut().rfind(is_inside) {
            last.address = Some(address);
        }
    }
}
