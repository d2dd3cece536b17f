//! One sheet, which LibreOffice has saved in each format.

use crate::{Reading, numbers::xlsx, read, try_read, zipped};

const FILES: [(&str, &[u8]); 3] = [
    ("hotel.xlsx", include_bytes!("../samples/hotel.xlsx")),
    ("hotel.xls", include_bytes!("../samples/hotel.xls")),
    ("hotel.ods", include_bytes!("../samples/hotel.ods")),
];

fn readings() -> [Reading; 3] {
    FILES.map(|(file, bytes)| read(file, bytes))
}

/// Reads an ODS whose only sheet has these columns and rows.
fn ods(styles: &str, sheet: &str) -> Reading {
    let content: String =
        format!(r#"<content>{styles}<table name="List">{sheet}</table></content>"#);
    read("a.ods", zipped(&[("content.xml", &*content)]))
}

#[test]
fn values_are_as_shown() {
    for it in readings() {
        assert_eq!(it.with("Rebate"), "[row 5, Hotel] Offer: Rebate | Weekday: 20%");
        assert!(it.with("Bar").ends_with("Weekday: 24:00 | Weekend: 26:30"), "{it:#?}");
    }
}

#[test]
fn struck_and_raised_text_is_marked_and_a_link_keeps_its_address() {
    for it in readings() {
        assert!(it.has("Weekday: ~~18~~ 12 € | Weekend: 14^(90)"), "{it:#?}");
        assert!(
            it.has("(https://hotel.example/garage) | Weekday: ~~8~~ | Weekend: free"),
            "{it:#?}"
        );
    }
}

#[test]
fn hidden_parts_stay_out_with_a_warning() {
    for it in readings() {
        assert!(!it.has("secret") && !it.has("999"), "{it:#?}");
        for kind in ["rows", "columns", "texts"] {
            assert!(it.warning.contains(&format!("hidden {kind} that are left out: 1")), "{it:#?}");
        }
    }
}

#[test]
fn a_merged_cell_holds_for_its_rows_and_columns() {
    for it in readings() {
        assert_eq!(it.with("73"), "[row 3, Hotel] Offer: Loft | Weekday, Weekend: 73");
    }
}

#[test]
fn a_far_cell_needs_no_memory() {
    let row = |row, column| {
        format!(r#"<row r="{row}"><c r="{column}{row}" t="str"><v>stray</v></c></row>"#)
    };
    let corners = xlsx("", "", &(row(1, "A") + &row(1_048_576, "XFD")));
    for (file, bytes) in FILES.into_iter().chain([("corners.xlsx", &corners[..])]) {
        assert!(try_read("ulimit -d 50000", file, bytes).unwrap().has("stray"), "{file}");
    }
}

#[test]
fn a_workbook_whose_hidden_rows_are_unknown_is_refused() {
    let faulty = xlsx("", "", r#"<row hidden="1"><c t="str"><v>Tea</v></c></x:row>"#);
    assert!(try_read("", "a.xlsx", &faulty).unwrap_err().contains("save it again"));
}

#[test]
fn a_fraction_keeps_its_unit() {
    let ham = |code: &str| {
        let code = code.replace('"', "&quot;");
        let styles = format!(
            r#"<numFmts><numFmt numFmtId="164" formatCode="{code}"/></numFmts>
            <cellXfs><xf numFmtId="164"/></cellXfs>"#
        );
        let row = r#"<row><c t="str"><v>Ham</v></c><c><v>1.5</v></c></row>"#;
        read("a.xlsx", xlsx("", &styles, row))
    };
    assert_eq!(ham(r#"# ?/?" kg""#).with("Ham"), "[row 1, List] Ham | 1 1/2 kg");
    assert!(ham("\"from \"# ?/?").warning.contains("lack their format"));
}

#[test]
fn a_row_that_is_too_low_to_be_seen_is_hidden() {
    let row = |height, text| format!(r#"<row ht="{height}"><c t="str"><v>{text}</v></c></row>"#);
    let reading = read("a.xlsx", xlsx("", "", &(row(12.0, "Tea") + &row(0.75, "secret"))));
    assert!(reading.has("Tea") && !reading.has("secret"), "{reading:#?}");
}

#[test]
fn a_solid_fill_without_a_colour_is_black() {
    let styles: &str = r#"<fonts><font><color theme="1"/></font></fonts>
        <fills><fill><patternFill/></fill><fill><patternFill patternType="solid"/></fill></fills>
        <cellXfs><xf fontId="0" fillId="0"/><xf fontId="0" fillId="1"/></cellXfs>"#;
    let row: &str = r#"<row><c t="str"><v>Tea</v></c><c t="str" s="1"><v>secret</v></c></row>"#;
    let reading = read("a.xlsx", xlsx("", styles, row));
    assert!(reading.has("Tea") && !reading.has("secret"), "{reading:#?}");
}

#[test]
fn a_conditional_format_that_can_hide_or_strike_values_is_refused() {
    let white: &str = r#"<font><color theme="0"/></font>"#;
    let fill =
        |color| format!(r#"<fill><patternFill><bgColor rgb="{color}"/></patternFill></fill>"#);
    for (look, cells, is_refused) in [
        ("<font><strike/></font>", "A1", true),
        (white, "C1 A1:A9", true),
        (r#"<numFmt formatCode=";;;"/>"#, "A1", true),
        (&fill("FF000000"), "A1", true),
        (white, "B1:B9", false),
        (&(white.to_owned() + &fill("FFCC0000")), "A1", false),
    ] {
        let sheet: String = format!(
            r#"<row><c t="str"><v>Tea</v></c></row>
            <conditionalFormatting sqref="{cells}"><cfRule dxfId="0"/></conditionalFormatting>"#
        );
        let bytes: Vec<u8> = xlsx("", &format!("<dxfs><dxf>{look}</dxf></dxfs>"), &sheet);
        let refusal: String = try_read("", "a.xlsx", &bytes).err().unwrap_or_default();
        assert_eq!(refusal.contains("conditional format"), is_refused, "{look} in {cells}");
    }
}

/// LibreOffice has saved these files from their `.fods`.
#[test]
fn each_format_gives_nothing_that_a_condition_or_a_shape_hides() {
    let try_sample = |name: &str, ending: &str| {
        let file: String = format!("{name}.{ending}");
        try_read("", &file, &std::fs::read(format!("tests/samples/{file}")).unwrap())
    };
    for ending in ["xlsx", "xls", "ods"] {
        assert!(try_sample("blanked", ending).unwrap_err().contains("conditional"), "{ending}");
        let marked: Reading = try_sample("marked", ending).unwrap();
        assert!(marked.has("Tea") && marked.has("17") && !marked.has("23"), "{marked:#?}");
    }
    let covered: Reading = try_sample("covered", "xlsx").unwrap();
    assert!(covered.has("17") && covered.has("Gin") && !covered.has("23"), "{covered:#?}");
    for ending in ["xls", "ods"] {
        assert!(try_sample("covered", ending).unwrap_err().contains("as XLSX"), "{ending}");
    }
}

#[test]
fn a_formula_without_a_value_has_a_warning() {
    let row = r#"<row><c t="str"><v>Tea</v></c><c><f>1+2</f><v/></c></row>"#;
    assert_eq!(read("a.xlsx", xlsx("", "", row)).warning, "formulas without a stored value: 1");
}

#[test]
fn text_in_the_colour_of_its_cell_is_left_out() {
    for (theme, color, fill, size, is_unseen) in [
        (0, "ffffff", "ffffff", 10, true),
        (1, "000000", "000000", 10, true),
        (1, "000000", "ffffff", 1, true),
        (0, "ffffff", "1f3864", 10, false),
    ] {
        let styles: String = format!(
            r#"<fonts><font/><font><color theme="{theme}"/><sz val="{size}"/></font></fonts>
            <fills><fill/><fill><patternFill patternType="solid"><fgColor rgb="FF{fill}"/>
            </patternFill></fill></fills><cellXfs><xf/><xf fontId="1" fillId="1"/></cellXfs>"#
        );
        let style: String = format!(
            r##"<style name="a"><cell background-color="#{fill}"/>
            <text color="#{color}" font-size="{size}pt"/></style>"##
        );
        let row: &str = r#"<row><c t="str"><v>Tea</v></c><c s="1"><v>17</v></c></row>"#;
        let cells: &str = r#"<table-row><table-cell><p>Tea</p></table-cell>
            <table-cell style-name="a" value="17"><p>17</p></table-cell></table-row>"#;
        for it in [read("a.xlsx", xlsx("", &styles, row)), ods(&style, cells)] {
            assert_eq!([!it.has("17"), it.warning.contains("hidden")], [is_unseen; 2], "{it:#?}");
        }
    }
}

#[test]
fn a_number_that_its_format_makes_white_is_left_out() {
    let styles: &str = r#"<numFmts><numFmt numFmtId="200" formatCode="[White]0;[Red]-0"/></numFmts>
        <cellXfs><xf numFmtId="200"/></cellXfs>"#;
    let it = read("a.xlsx", xlsx("", styles, "<row><c><v>17</v></c><c><v>-23</v></c></row>"));
    assert!(!it.has("17") && it.has("-23"), "{it:#?}");
}

#[test]
fn white_text_in_an_xls_is_left_out() {
    let mut bytes: Vec<u8> = FILES[1].1.to_vec();
    // The first font has the automatic colour, and then the weight 400.
    let at: usize = bytes.windows(4).position(|it| it == [0xff, 0x7f, 0x90, 0x01]).unwrap();
    bytes[at..at + 2].copy_from_slice(&[9, 0]);
    assert!(read("a.xls", FILES[1].1).has("stray") && !read("a.xls", bytes).has("stray"));
}

#[test]
fn an_ods_hides_tiny_rows_and_columns() {
    let styles: &str =
        r#"<style name="a"><size column-width="0.02cm" row-height="0.01in"/></style>"#;
    let sheet: &str = r#"<table-column/><table-column style-name="a"/>
        <table-row><table-cell><p>Tea</p></table-cell><table-cell><p>secret</p></table-cell>
        </table-row><table-row style-name="a"><table-cell><p>secret</p></table-cell></table-row>"#;
    let reading: Reading = ods(styles, sheet);
    assert!(reading.has("Tea") && !reading.has("secret"), "{reading:#?}");
    assert!(reading.warning.contains("hidden columns"), "{reading:#?}");
}

#[test]
fn an_ods_whose_style_can_strike_values_out_is_refused() {
    for (look, is_refused) in [("text-line-through-style", true), ("text-underline-style", false)] {
        let content: String = format!(
            r#"<content><style name="a"><text {look}="solid"/></style>
            <style name="b"><map apply-style-name="a"/></style><table name="List"><table-row>
            <table-cell style-name="b"><p>Tea</p></table-cell></table-row></table></content>"#
        );
        let read = try_read("", "a.ods", &zipped(&[("content.xml", &*content)]));
        assert_eq!(read.is_err(), is_refused, "{read:#?}");
    }
}
