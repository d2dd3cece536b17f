//! DOCX and Markdown.

use crate::{Reading, read, try_read, zipped};

fn docx(body: &str) -> Reading {
    let styles = r#"<styles><style styleId="Note"><rPr><vanish/></rPr></style>
        <style styleId="Memo"><basedOn val="Note"/></style>
        <style styleId="1"><pPr><outlineLvl val="0"/></pPr></style></styles>"#;
    let links = r#"<Relationships>
        <Relationship Id="a" Target="https://spa.example/book"/></Relationships>"#;
    let parts = [
        ("word/document.xml", &*format!("<document><body>{body}</body></document>")),
        ("word/styles.xml", styles),
        ("word/_rels/document.xml.rels", links),
    ];
    read("a.docx", zipped(&parts))
}

fn run(look: &str, text: &str) -> String {
    format!("<r><rPr>{look}</rPr><t>{text}</t></r>")
}

fn paragraph(style: &str, text: &str) -> String {
    format!(r#"<p><pPr><pStyle val="{style}"/></pPr>{}</p>"#, run("", text))
}

#[test]
fn word_marks_struck_and_raised_text() {
    let runs = [
        run(r#"<strike val="0"/>"#, "Bath "),
        run("<strike/>", "1"),
        run("<dstrike/>", "8"),
        run("<rPrChange><rPr><strike/></rPr></rPrChange>", "12"),
        run(r#"<vertAlign val="superscript"/>"#, "90"),
    ];
    assert_eq!(docx(&format!("<p>{}</p>", runs.concat())).with("Bath"), "[] Bath ~~18~~ 12^(90)");
}

#[test]
fn word_keeps_tick_boxes_and_warns_of_other_symbols() {
    let symbol = |code| format!(r#"<r><sym font="Wingdings" char="{code}"/></r>"#);
    let field = r#"<r><fldChar><ffData><checkBox><checked/></checkBox></ffData></fldChar></r>"#;
    let symbols = ["F0FE", "F0A8", "F04A"].map(symbol).concat();
    let reading = docx(&format!("<p>{}{symbols}{field}</p>", run("", "Vegan: ")));
    assert_eq!(reading.with("Vegan"), "[] Vegan: ☑☐☑");
    assert_eq!(reading.warning, "symbols that are left out: 1");
}

#[test]
fn a_link_keeps_its_address() {
    let words = run("", "Book");
    let field = r#"<r><fldChar fldCharType="begin"/>
        <instrText>HYPERLINK "https://spa.example/book"</instrText></r>"#;
    for reading in [
        docx(&format!(r#"<p><hyperlink id="a">{words}</hyperlink></p>"#)),
        docx(&format!(r#"<p>{field}{words}<r><fldChar fldCharType="end"/></r></p>"#)),
        read("a.md", "[Book][1]\n# Links\n[1]: https://spa.example/book"),
    ] {
        assert!(reading.with("Book").ends_with(" (https://spa.example/book)"), "{reading:#?}");
    }
}

#[test]
fn hidden_text_stays_out_with_a_warning() {
    let shown = paragraph("", "Bath");
    for reading in [
        docx(&format!("{shown}<p>{}</p>", run("<vanish/>", "secret"))),
        docx(&format!("{shown}<p>{}</p>", run(r#"<rStyle val="Note"/>"#, "secret"))),
        docx(&format!("{shown}{}", paragraph("Memo", "secret"))),
        read("a.md", "Bath <!-- a\nsecret -->"),
        read("a.md", "Bath\n\n[//]: # (secret)"),
        read("a.md", "[comment]: <> (secret)\nBath"),
    ] {
        assert_eq!(reading.passages, [(String::new(), "Bath".into())]);
        assert_eq!(reading.warning, "hidden texts that are left out: 1");
    }
}

#[test]
fn markdown_with_html_that_hides_text_is_refused() {
    for tag in ["span hidden", "p class=a HIDDEN=''", "span style='display: none'"] {
        let text: String = format!("Bath\n<{tag}>secret");
        let refusal: String = try_read("", "a.md", text.as_bytes()).unwrap_err();
        assert!(refusal.contains("line 2"), "{refusal}");
    }
    let shown = read("a.md", "<b>No hidden fees</b> for <img alt='a hidden door'> ages <5 hidden>");
    assert!(shown.has("fees"));
    assert!(read("a.md", "Write `<p hidden>`:\n```\n<p hidden>note</p>\n```").has("note"));
}

#[test]
fn text_in_the_colour_of_its_background_is_left_out() {
    for (color, fill, is_unseen) in [
        ("FFFFFF", "auto", true),
        ("FEFEFE", "FFFFFF", true),
        ("1F3864", "1F3864", true),
        ("FFFFFF", "1F3864", false),
        ("auto", "000000", false),
    ] {
        let text: String = run(&format!(r#"<color val="{color}"/>"#), "Bath");
        let shade: String = format!(r#"<shd fill="{fill}"/>"#);
        for body in [
            format!("<p><pPr>{shade}</pPr>{text}</p>"),
            format!("<tbl><tr><tc><tcPr>{shade}</tcPr><p>{text}</p></tc></tr></tbl>"),
        ] {
            let it: Reading = docx(&(paragraph("", "Sauna") + &body));
            assert_eq!([!it.has("Bath"), it.warning.contains("hidden")], [is_unseen; 2], "{body}");
        }
    }
    for look in [r#"<sz val="2"/>"#, r#"<highlight val="black"/>"#, r#"<color val="FFFFFF"/>"#] {
        let runs: String = [run("", "4"), run(look, "secret"), run("", "50")].concat();
        assert_eq!(docx(&format!("<p>{runs}</p>")).with("4"), "[] 4 50", "{look}");
    }
}

#[test]
fn a_drawing_in_front_of_the_text_is_refused() {
    for (behind, wrap, fill, is_refused) in [
        (0, "wrapNone", "solidFill", true),
        (1, "wrapNone", "solidFill", false),
        (0, "wrapSquare", "solidFill", false),
        (0, "wrapNone", "noFill", false),
    ] {
        let body: String = format!(
            r#"<document><p><r><t>Bath</t><drawing><anchor behindDoc="{behind}"><{wrap}/>
            <extent cx="900000" cy="200000"/><wsp><spPr><{fill}/></spPr></wsp></anchor></drawing>
            </r></p></document>"#
        );
        let read = try_read("", "a.docx", &zipped(&[("word/document.xml", &*body)]));
        assert_eq!(read.is_err_and(|it| it.contains("in front")), is_refused, "{body}");
    }
}

#[test]
fn a_passage_has_all_headings_above_it() {
    let lines =
        [("1", "Oslo"), ("Heading2", "Pool"), ("1", "Rome"), ("Heading2", "Gym"), ("", "Open")];
    for reading in [
        docx(&lines.map(|it| paragraph(it.0, it.1)).concat()),
        read("a.md", "# Oslo\n## Pool\n# Rome\n## Gym\nOpen"),
        read("a.txt", "Oslo\n====\nPool\n----\n\nRome\n====\nGym\n---\nOpen"),
    ] {
        assert_eq!(reading.with("Open"), "[Rome > Gym] Gym\nOpen");
    }
}

#[test]
fn a_row_has_the_title_of_its_table_and_its_merged_cells() {
    let cell = |merge, text| format!("<tc><tcPr>{merge}</tcPr>{}</tc>", paragraph("", text));
    let rows = [
        [cell("", "Bath"), cell("", "Time"), cell("", "Price")],
        [cell(r#"<vMerge val="restart"/>"#, "Mud"), cell("", "short"), cell("", "20")],
        [cell("<vMerge/>", ""), cell("", "long"), cell("", "35")],
    ];
    let rows = rows.map(|it| format!("<tr>{}</tr>", it.concat())).concat();
    let markdown = "Members\n\nBath|Time|Price\n-|-|-\nMud|short|20\nMud|long|35";
    for reading in
        [docx(&format!("{}<tbl>{rows}</tbl>", paragraph("", "Members"))), read("a.md", markdown)]
    {
        assert_eq!(reading.with("35"), "[row 3, Members] Bath: Mud | Time: long | Price: 35");
    }
}
