//! PDFs whose words stand at known positions.

use pdf_extract::{Document, Object, Stream, dictionary};

use crate::{read, try_read};

/// Returns a PDF with a page for each content. The font shows `{|}` as the three glyphs of سلام.
fn pdf(contents: &[String]) -> Vec<u8> {
    let mut pdf = Document::with_version("1.4");
    let pages = pdf.new_object_id();
    let letters = "begincmap 1 begincodespacerange <00> <FF> endcodespacerange 3 beginbfchar
        <7B> <0633> <7C> <06440627> <7D> <0645> endbfchar endcmap";
    let letters = pdf.add_object(Stream::new(dictionary! {}, letters.into()));
    let font = dictionary! {
        "Type" => "Font", "Subtype" => "Type1", "BaseFont" => "Courier", "ToUnicode" => letters,
        "FirstChar" => 32, "LastChar" => 126, "Widths" => vec![Object::from(600); 95],
        "Encoding" => "WinAnsiEncoding",
    };
    let numbers = |all: [i32; 4]| Vec::from(all.map(Object::from));
    let link = pdf.add_object(dictionary! {
        "Subtype" => "Link", "Rect" => numbers([50, 95, 80, 110]),
        "A" => dictionary! { "S" => "URI", "URI" => Object::string_literal("https://pie.example") },
    });
    let form = Stream::new(
        dictionary! { "Subtype" => "Form", "BBox" => numbers([0, 0, 600, 800]) },
        text(50, 500, 10, "Stamp").into(),
    );
    let picture = dictionary! {
        "Subtype" => "Image", "Width" => 200, "Height" => 1, "BitsPerComponent" => 8,
        "ColorSpace" => "DeviceGray",
    };
    let resources = dictionary! {
        "Font" => dictionary! { "F" => font },
        "ExtGState" => dictionary! {
            "Clear" => dictionary! { "ca" => 0 }, "Marker" => dictionary! { "BM" => "Multiply" },
        },
        "XObject" => dictionary! {
            "Form" => pdf.add_object(form), "Scan" => pdf.add_object(Stream::new(picture, [0, 128].repeat(100))),
        },
    };
    let kids = Vec::from_iter(contents.iter().map(|content| {
        let content = pdf.add_object(Stream::new(dictionary! {}, content.clone().into()));
        Object::from(pdf.add_object(dictionary! {
            "Type" => "Page", "Parent" => pages, "Contents" => content,
            "MediaBox" => numbers([0, 0, 600, 800]), "Annots" => vec![link.into()],
            "Resources" => resources.clone(),
        }))
    }));
    let count = i64::try_from(kids.len()).unwrap();
    pdf.set_object(pages, dictionary! { "Type" => "Pages", "Kids" => kids, "Count" => count });
    let root = pdf.add_object(dictionary! { "Type" => "Catalog", "Pages" => pages });
    pdf.trailer.set("Root", root);
    let mut bytes = Vec::new();
    pdf.save_to(&mut bytes).unwrap();
    bytes
}

/// Each letter is 0.6 times as wide as `size`.
fn text(left: usize, bottom: usize, size: usize, words: &str) -> String {
    format!("BT /F {size} Tf {left} {bottom} Td ({words}) Tj ET\n")
}

/// Sets rows whose cells are divided by commas.
fn grid(column_width: usize, rows: &[&str]) -> String {
    let mut content = String::new();
    for (row, cells) in rows.iter().enumerate() {
        for (column, cell) in cells.split(',').enumerate() {
            content += &text(50 + column * column_width, 700 - 14 * row, 10, cell);
        }
    }
    content
}

#[test]
fn a_value_has_the_heading_above_its_position_also_on_the_next_page() {
    let footer = |page| text(50, 30, 10, &format!("Al's Pies, Harbour Street, page {page}"));
    let first = text(50, 740, 18, "Pies") + &grid(100, &["Pie,Slice,Whole", "Plum,2.50,18.00"]);
    let second = grid(100, &["Fig,,21.00", "Nut,3.00"]);
    let reading = read("a.pdf", pdf(&[first + &footer(1), second + &footer(2)]));
    assert_eq!(reading.with("Fig"), "[page 2, Pies] Pie: Fig | Whole: 21.00");
    assert_eq!(reading.with("Nut"), "[page 2, Pies] Pie: Nut | Slice: 3.00");
    assert_eq!(reading.warning, "");
}

#[test]
fn a_cell_can_have_two_lines_and_a_heading_can_stand_beside_its_numbers() {
    let content = [
        (50, 700, "Pie"),
        (150, 700, "Slice"),
        (250, 700, "Whole"),
        (50, 680, "Plum and"),
        (50, 670, "Ginger"),
        (210, 675, "2.50"),
        (310, 675, "9.00"),
        (50, 650, "For our small guests"),
        (50, 630, "Fig"),
        (210, 630, "1.00"),
        (50, 610, "Nut"),
        (310, 610, "8.00"),
    ];
    let reading = read("a.pdf", pdf(&[content.map(|it| text(it.0, it.1, 10, it.2)).concat()]));
    assert_eq!(reading.with("Plum"), "[page 1] Pie: Plum and Ginger | Slice: 2.50 | Whole: 9.00");
    assert_eq!(reading.with("Fig"), "[page 1, For our small guests] Pie: Fig | Slice: 1.00");
}

#[test]
fn a_merged_heading_names_its_columns_only_if_it_begins_at_the_first() {
    let loft = |rows: [&str; 3]| read("a.pdf", pdf(&[grid(70, &rows)]));
    let between = ["Room,,Summer,,,Winter", ",Adult,,Child,Adult,,Child", "Loft,9,,5,7,,3"];
    let middle = ["Room,,Summer,,,Winter", ",One,Two,Six,One,Two,Six", "Loft,4,5,6,1,2,3"];
    for (rows, values) in [(between, "9 | 5 | 7 | 3"), (middle, "4 | 5 | 6 | 1 | 2 | 3")] {
        let reading = loft(rows);
        assert_eq!(reading.with("Loft"), format!("[page 1] Loft | {values}"));
        assert!(reading.warning.contains("above several columns"), "{reading:#?}");
    }
    let first = loft(["Room,Summer,,Winter", ",Adult,Child,Adult,Child", "Loft,9,5,7,3"]);
    assert!(first.has("Summer Child: 5 | Winter Adult: 7"), "{first:#?}");
}

#[test]
fn a_row_whose_cells_touch_is_no_section() {
    let rows = grid(100, &["Mon,closed", "Tuesday to Friday 8:00", "Sat,9:00", "Sun,10:00"]);
    assert_eq!(read("a.pdf", pdf(&[rows])).with("Sat"), "[page 1] Sat | 9:00");
}

#[test]
fn lists_and_texts_side_by_side_stay_apart() {
    let lists = grid(100, &["Noon,,Night", "Pie,4.00,Pie,6.00", "Tea,2.00,Gin,7.00"]);
    let reading = read("a.pdf", pdf(&[lists]));
    assert_eq!(reading.with("4.00"), "[page 1, Noon] Pie | 4.00");
    assert_eq!(reading.with("6.00"), "[page 1, Night] Pie | 6.00");
    let lines = [
        "We bake all our pies in the,Orders for a party need to",
        "morning and sell out so ev-,reach us two days before so",
        "ery shelf is bare and empty,that we can buy fresh fruit",
    ];
    let reading = read("a.pdf", pdf(&[grid(250, &lines)]));
    assert!(reading.has("in the\nmorning") && reading.has("every\nshelf"), "{reading:#?}");
}

#[test]
fn words_follow_the_direction_of_their_script() {
    let reading = read("a.pdf", pdf(&[text(50, 700, 10, "12.50 }|{")]));
    assert_eq!(reading.with("12.50"), "[page 1] سلام 12.50");
}

#[test]
fn struck_and_raised_text_is_marked_and_a_link_keeps_its_address() {
    let struck = text(50, 700, 10, "Pie 1812 each") + "74 703 m 86 703 l S 86 698 m 98 698 l S\n";
    let rule = "20 603 m 400 603 l S\n";
    let raised = text(50, 600, 10, "Tea 4") + rule + &text(80, 604, 6, "90");
    let reading = read("a.pdf", pdf(&[struck + &raised + &text(50, 100, 10, "Order")]));
    let expected = "[page 1] Pie ~~18~~ 12 each\nTea 4^(90)\nOrder (https://pie.example)";
    assert_eq!(reading.with("Pie"), expected);
}

#[test]
fn invisible_text_is_left_out() {
    let secret: String = text(50, 500, 10, "Stamp");
    for hidden in [
        format!("3 Tr {secret}"),
        format!("1 g {secret}"),
        format!("1 1 1 rg 0 0 600 600 re f {secret}"),
        format!("0 0 600 100 re f 0 0 0 0 k {secret}"),
        format!("/DeviceRGB cs 1 1 1 sc {secret}"),
        format!("/Clear gs {secret}"),
        format!("0.1 0 0 0.1 0 0 cm {secret}"),
        text(50, 500, 0, "Stamp"),
        text(700, 500, 10, "Stamp"),
        "1 g /Form Do".into(),
        format!("{secret} 48 498 40 11 re f"),
        format!("{secret} 1 g 60 498 40 11 re f"),
        format!("{secret} 200 0 0 100 0 450 cm /Scan Do"),
        format!("0 0 10 10 re W n {secret}"),
        format!("0.2 0.4 0.8 rg 0 0 600 600 re f {secret}"),
    ] {
        let reading = read("a.pdf", pdf(&[format!("q {hidden} Q {}", text(50, 700, 10, "Tea"))]));
        assert_eq!(reading.passages, [("page 1".into(), "Tea".into())], "{hidden}");
    }
    let inside = "BT /F 10 Tf 50 700 Td (Tea ) Tj 1 g (1) Tj 0 g (4) Tj ET".to_owned();
    let bytes: Vec<u8> = pdf(&[inside]);
    let reading = read("a.pdf", &bytes);
    assert!(reading.has("4") && !reading.with("4").contains("14"), "{reading:#?}");
    assert!(reading.warning.contains("invisible text"), "{reading:#?}");
}

#[test]
fn a_corrected_price_replaces_the_one_under_its_patch() {
    let patch: &str = "q 1 g 148 696 40 14 re f Q ";
    let content: String = grid(100, &["Tea,4.50"]) + patch + &text(150, 700, 10, "5.20");
    assert_eq!(read("a.pdf", pdf(&[content])).with("Tea"), "[page 1] Tea 5.20");
}

#[test]
fn white_text_on_a_colour_and_the_text_of_a_scan_are_read() {
    let scan: &str = "q 600 0 0 800 0 0 cm /Scan Do Q";
    for shown in [
        "0 0 1 rg 40 490 100 20 re f 1 g /Form Do".into(),
        format!("{scan} 1 g /Form Do"),
        format!("3 Tr /Form Do {scan}"),
        format!("/Form Do {scan}"),
        format!("/Form Do q /Marker gs 1 1 0 rg 40 490 200 20 re f Q {}", text(150, 500, 10, "A")),
        format!(
            "/Form Do q 140 0 90 800 re W n 1 g 0 0 600 800 re f Q {}",
            text(150, 500, 10, "A")
        ),
    ] {
        let reading = read("a.pdf", pdf(std::slice::from_ref(&shown)));
        assert!(reading.has("Stamp") && reading.warning.is_empty(), "{shown}");
    }
}

#[test]
fn fragments_have_a_warning() {
    let letters = text(50, 700, 10, "fr e s h p i e s ev e r y d a y");
    let warning = read("a.pdf", pdf(&[letters])).warning;
    assert_eq!(warning, "pages whose text is mostly fragments: 1, the first is page 1");
}

#[test]
fn a_node_without_poppler_refuses_a_pdf() {
    let bytes = include_bytes!("../samples/prices.pdf");
    let refusal = try_read("export PATH=/nowhere", "a.pdf", bytes).unwrap_err();
    assert!(refusal.contains("install poppler-utils"), "{refusal}");
}
