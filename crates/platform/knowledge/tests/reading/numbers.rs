//! Numbers, dates and times in their formats.

use std::{fs, path::Path, process::Command};

use quick_xml::escape::escape;
use tempfile::TempDir;

use crate::{Reading, read, zipped};

const MAIN: &str = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
const PACKAGE: &str = "http://schemas.openxmlformats.org/package/2006";
const OFFICE: &str = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
const TYPES: &str = "application/vnd.openxmlformats-officedocument.spreadsheetml";

pub(crate) fn xlsx(settings: &str, styles: &str, rows: &str) -> Vec<u8> {
    let relations = |all: &[(&str, &str)]| {
        let all = String::from_iter(all.iter().map(|(kind, target)| {
            format!(r#"<Relationship Id="{kind}" Type="{OFFICE}/{kind}" Target="{target}"/>"#)
        }));
        format!(r#"<Relationships xmlns="{PACKAGE}/relationships">{all}</Relationships>"#)
    };
    let types = format!(
        r#"<Types xmlns="{PACKAGE}/content-types">
        <Override PartName="/xl/workbook.xml" ContentType="{TYPES}.sheet.main+xml"/></Types>"#
    );
    let workbook = format!(
        r#"<workbook xmlns="{MAIN}" xmlns:r="{OFFICE}">{settings}
        <sheets><sheet name="List" sheetId="1" r:id="worksheet"/></sheets></workbook>"#
    );
    let parts = relations(&[("worksheet", "list.xml"), ("styles", "styles.xml")]);
    let sheet = format!(r#"<worksheet xmlns="{MAIN}"><sheetData>{rows}</sheetData></worksheet>"#);
    zipped(&[
        ("[Content_Types].xml", &types),
        ("_rels/.rels", &relations(&[("officeDocument", "xl/workbook.xml")])),
        ("xl/workbook.xml", &workbook),
        ("xl/_rels/workbook.xml.rels", &parts),
        ("xl/styles.xml", &format!(r#"<styleSheet xmlns="{MAIN}">{styles}</styleSheet>"#)),
        ("xl/list.xml", &sheet),
    ])
}

/// Returns a workbook with one number in each row. A code like `id 14` names a built-in format.
fn column_of(settings: &str, cells: &[(&str, f64)]) -> Vec<u8> {
    let mut codes = Vec::from_iter(cells.iter().map(|it| it.0));
    codes.sort_unstable();
    codes.dedup();
    let mut formats = String::new();
    let mut styles = String::from("<xf/>");
    for (code, own) in codes.iter().zip(200..) {
        let id = code.strip_prefix("id ").map_or(own, |it| it.parse().unwrap());
        formats += &format!(r#"<numFmt numFmtId="{own}" formatCode="{}"/>"#, escape(*code));
        styles += &format!(r#"<xf numFmtId="{id}" applyNumberFormat="1"/>"#);
    }
    let rows = String::from_iter(cells.iter().zip(1..).map(|((code, value), row)| {
        let style = codes.binary_search(code).unwrap() + 1;
        format!(r#"<row r="{row}"><c r="A{row}" s="{style}"><v>{value}</v></c></row>"#)
    }));
    xlsx(settings, &format!("<numFmts>{formats}</numFmts><cellXfs>{styles}</cellXfs>"), &rows)
}

fn text_in_row(reading: &Reading, index: usize) -> &str {
    let place = format!("row {},", index + 1);
    reading.passages.iter().find(|it| it.0.starts_with(&place)).map_or("", |it| &it.1)
}

#[test]
fn a_number_is_what_its_format_shows() {
    let cases = [
        ("0%", 0.07, "7%"),
        ("#,##0.00 [$€-1]", 1234.506, "1,234.51 €"),
        ("0.00", 1.005, "1.01"),
        ("00000", 815.0, "00815"),
        ("General", 0.1 + 0.2, "0.3"),
        ("General", 4_006_381_333_931.0, "4006381333931"),
        (r#"General" kg""#, -2.5, "-2.5 kg"),
        (r#"0.00;(0.00);"free""#, -3.0, "(3.00)"),
        (r#"0.00;(0.00);"free""#, 0.0, "free"),
        ("0;;", -3.0, ""),
        ("[h]:mm", 26.0 / 24.0, "26:00"),
        ("h:mm AM/PM", 0.75, "6:00 PM"),
        ("dd.mm.yyyy", 46_387.0, "31.12.2026"),
        ("id 14", 46_387.0, "2026-12-31"),
    ];
    let reading = read("a.xlsx", column_of("", &cases.map(|it| (it.0, it.1))));
    for (index, (code, _, shown)) in cases.into_iter().enumerate() {
        assert_eq!(text_in_row(&reading, index), shown, "{code}");
    }
    let from_1904 =
        read("a.xlsx", column_of(r#"<workbookPr date1904="1"/>"#, &[("d mmm yyyy", 1.0)]));
    assert_eq!(text_in_row(&from_1904, 0), "2 Jan 1904");
}

#[test]
fn a_half_cent_is_rounded_as_by_the_program_that_saved_the_file() {
    for (program, shown) in [("xl", "2.98"), ("Calc", "2.97")] {
        let settings = format!(r#"<fileVersion appName="{program}"/>"#);
        let reading = read("a.xlsx", column_of(&settings, &[("0.00", 2.5 * 1.19)]));
        assert_eq!(text_in_row(&reading, 0), shown);
    }
}

#[test]
fn a_number_that_its_format_cannot_show_has_a_warning() {
    let reading = read("a.xlsx", column_of("", &[("yyyy-mm-dd", 1e9)]));
    assert_eq!(reading.warning, "numbers that lack their format, so check them: 1");
}

#[rustfmt::skip]
const NUMBER_CODES: &[&str] = &[
    "General", "0", "0.0", "0.00", "0.000", "#,##0", "#,##0.00", "#.##", "0.0#", "00000", "0%",
    "0.0%", "0.00 %", "0.00E+00", "##0.0E+0", "# ?/?", "# ??/??", "# ?/4", "@", "$#,##0.00",
    "#,##0.00 €", r"#,##0.00\ [$€-1]", "[$$-409]#,##0.00", "[$£-809]#,##0.00", "[$CHF] #,##0.00",
    "[$¥-411]#,##0", r#"0.00" €/kg""#, r#""from "0" min""#, r#"General" kg""#, r#"0"元""#,
    r#"#,##0.000 "د.ك""#, r#"0.0,"k""#, r#"0.00,," M""#, "+0.0;-0.0;0", "0.00;[Red]-0.00",
    "#,##0.00_);(#,##0.00)", r#"0.00;-0.00;"free""#, "0;;", r#"0".-""#, "000-0000",
    "(000) 000-0000",
    r#"_("$"* #,##0.00_);_("$"* \(#,##0.00\);_("$"* "-"??_);_(@_)"#,
    r#"_-* #,##0.00\ "€"_-;\-* #,##0.00\ "€"_-;_-* "-"??\ "€"_-;_-@_-"#,
    r#"[>=1000]#,##0;[<0]"minus "0.0;0.00"#, r#"[=1]0" day";[>1]0" days";0"#, r#""yes";"yes";"no""#,
    "id 1", "id 2", "id 3", "id 4", "id 9", "id 10", "id 11", "id 12", "id 37", "id 40",
];
#[rustfmt::skip]
const DATE_CODES: &[&str] = &[
    "yyyy-mm-dd", "dd.mm.yyyy", "d/m/yy", "mm/dd/yyyy", "d mmm yyyy", "dddd, mmmm d, yyyy", "ddd",
    "mmm-yy", r#"yyyy"年"m"月"d"日""#, "yyyy-mm-dd hh:mm", "dd/mm/yyyy hh:mm:ss", "[$-409]mmmm d;@",
    r"[$-F800]dddd\,\ mmmm\ dd\,\ yyyy", "id 15", "id 17",
];
#[rustfmt::skip]
const TIME_CODES: &[&str] = &[
    "h:mm", "hh:mm:ss", "h:mm AM/PM", "[h]:mm", "[hh]:mm:ss", "[mm]:ss", "mm:ss", r#"h"h"mm"#,
    r#"hh:mm" Uhr""#, r#"[m]" min""#, "[$-F400]h:mm:ss AM/PM", "id 18", "id 46",
];

fn generated_cells(count: usize, mut state: u64) -> Vec<(&'static str, f64)> {
    let mut below = |limit: u32| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        f64::from(u32::try_from(state >> 33).unwrap() % limit)
    };
    let codes = [NUMBER_CODES, DATE_CODES, TIME_CODES].concat();
    let cell = |(index, code): (usize, &'static str)| {
        let value = match index / codes.len() % 10 {
            _ if DATE_CODES.contains(&code) => 36_000.0 + below(15_000) + below(96) / 96.0,
            0 if TIME_CODES.contains(&code) => below(3),
            1 if TIME_CODES.contains(&code) => below(200_000) / 86_400.0,
            _ if TIME_CODES.contains(&code) => below(3_000) / 1_440.0,
            0 => below(2),
            1 => below(100),
            2 => below(10_000) / 100.0,
            3 => below(1_000) / 1_000.0,
            4 => below(10_000) / 100.0 * 1.19,
            5 => -below(500_000) / 100.0,
            6 => (10.0 * below(1_000) + 5.0) / 1_000.0,
            7 => below(1_000_000_000) / 100.0,
            8 => -below(100) / 100.0,
            _ => 10_f64.powf(below(5)) - 0.004,
        };
        // LibreOffice drops the minus sign of a count in this format, and we keep it.
        (code, if code.starts_with("[=1]") { value.abs() } else { value })
    };
    codes.iter().copied().cycle().take(count).enumerate().map(cell).collect()
}

fn convert(folder: &Path, filter: &str) {
    let status = Command::new("soffice")
        .args(["--headless", "--convert-to", filter, "cells.xlsx"])
        .current_dir(folder)
        .env("HOME", folder)
        .env("LC_ALL", "C.UTF-8")
        .status();
    assert!(status.expect("scripts/search tests installs LibreOffice").success());
}

#[test]
#[ignore = "needs LibreOffice, which scripts/search installs"]
fn slow_2000_cells_are_what_libreoffice_shows() {
    let seed = std::env::var("CELL_SEED").map_or(1, |it| it.parse().unwrap());
    let cells = generated_cells(2_000, seed);
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("cells.xlsx"), column_of("", &cells)).unwrap();
    // The options of CSV mean: tabs, no quotes, UTF-8, and the values as they are shown.
    for filter in ["csv:Text - txt - csv (StarCalc):9,,76,1,,1033,false,true,true", "xls", "ods"] {
        convert(folder.path(), filter);
    }
    let shown = fs::read_to_string(folder.path().join("cells.csv")).unwrap();
    assert_eq!(shown.lines().count(), cells.len());
    let mut differences = Vec::new();
    for file in ["cells.xlsx", "cells.xls", "cells.ods"] {
        let reading = read(file, fs::read(folder.path().join(file)).unwrap());
        for (index, (shown, cell)) in shown.lines().zip(&cells).enumerate() {
            let ours = text_in_row(&reading, index);
            if !ours.split_whitespace().eq(shown.split_whitespace()) {
                differences.push(format!("{file} {cell:?}: `{ours}` instead of `{shown}`"));
            }
        }
    }
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
}
