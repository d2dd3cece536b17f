//! Headings, titles and sections, which all formats find in the same way, and the quotes of CSV.

use crate::read;

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    for (csv, last) in cases {
        let reading = read("a.csv", csv.replace('/', "\n"));
        let (place, text) = reading.passages.last().unwrap();
        let topic = place.split_once(", ").unwrap_or_default().1;
        assert_eq!(format!("[{topic}] {text}"), *last, "{csv}");
    }
}

#[test]
fn values_do_not_become_headings() {
    check(&[
        ("Wash,9/Wax,14", "[] Wax | 14"),
        ("Advice,free/Wash,9/Wax,14", "[] Wax | 14"),
        ("Fri,8:00,12:00/Sat,9:00,11:00", "[] Sat | 9:00 | 11:00"),
        ("Mon,Closed,Closed/Sat,9:00,11:00", "[] Sat | 9:00 | 11:00"),
        ("Wash,20 min,9 €/Wax,45 min,14 €", "[] Wax | 45 min | 14 €"),
        ("Ann,Nails,Monday/Bob,Hair,Friday", "[] Bob | Hair | Friday"),
        ("Advice,Free/Wash,9/Wax,14", "[] Wax | 14"),
        ("Wash,Only 9 €/Oil,5 €/Wax,14 €", "[] Wax | 14 €"),
        ("Job,Price/Wash,9//Paint,On request/Wax,14", "[] Wax | 14"),
        ("Job,Car,Van/Wash,9,12/Paint,Varies,Never/Oil,4,5", "[] Oil | 4 | 5"),
        ("Car,Van,Bus/Wash,9,12/Wax,Ask,Ask/Oil,4,5", "[] Car: Oil | Van: 4 | Bus: 5"),
    ]);
    assert!(read("a.csv", "Fri,8:00,12:00\nSat,9:00,11:00").warning.contains("no clear headings"));
}

#[test]
fn headings_can_have_numbers_or_stand_above_words() {
    check(&[
        ("Pie,20 cm,28 cm/Plum,9,14", "[] Pie: Plum | 20 cm: 9 | 28 cm: 14"),
        ("Pie,Size,Price/,,€/Plum,big,9", "[] Pie: Plum | Size: big | Price €: 9"),
        ("Fee,2026,2027/Club,90,95", "[] Fee: Club | 2026: 90 | 2027: 95"),
        ("Pie,Nuts,Egg/Fig,no,yes/Plum,no,no", "[] Pie: Plum | Nuts: no | Egg: no"),
        ("Al's Pies,,Call 0123/Pie,Net,Gross/Plum,5,6", "[] Pie: Plum | Net: 5 | Gross: 6"),
        ("Al's Pies,,Call 0123//Pie,Net,Gross/Plum,5,6", "[] Pie: Plum | Net: 5 | Gross: 6"),
    ]);
}

#[test]
fn a_row_has_its_titles_and_its_section() {
    check(&[
        (
            "Fares/no tax//To,Fare/BUS/Zoo,2/SHIP/Isle,9",
            "[Fares > no tax > SHIP] To: Isle | Fare: 9",
        ),
        ("To,Fare/BUS/Day/Zoo,2/Night/Pub,3", "[BUS > Night] To: Pub | Fare: 3"),
        ("BUS/To,Fare/Zoo,2/SHIP/Isle,9", "[SHIP] To: Isle | Fare: 9"),
        ("To,Fare/Zoo,2/Harbour,/Pub,3", "[] To: Pub | Fare: 3"),
        ("Berlin/Mon,9-18/Sat,9-12//Bonn/Mon,8-17", "[Bonn] Mon | 8-17"),
        ("To,Age,Fare/Zoo,adult,2/,child,1", "[below Zoo] Age: child | Fare: 1"),
    ]);
    assert!(read("a.csv", "To,Fare\nZoo,2\nPupils\nZoo,1").warning.contains("may begin a section"));
}

#[test]
fn an_empty_row_ends_a_section() {
    check(&[
        ("Pie,Price/VEGAN/Fig,3//Meat pies/Beef,5", "[Meat pies] Pie: Beef | Price: 5"),
        ("Pie,Price/VEGAN/Fig,3//Beef,5", "[] Beef | 5"),
    ]);
}

#[test]
fn tables_side_by_side_have_no_headings_and_no_sections() {
    for headings in ["Drink,Price,,Pie,Price", "Drink,Cup,,Pie,Slice"] {
        let reading = read("a.csv", format!("{headings}\nHOT\nTea,2,,Fig,3\nMate,,,Nut,1"));
        assert!(reading.warning.contains("side by side"), "{reading:#?}");
        assert_eq!(reading.with("Fig"), "[row 3] Tea | 2 | Fig | 3");
    }
    check(&[("Drink,Price,Pie,price/HOT/Tea,2,Fig,3", "[] Tea | 2 | Fig | 3")]);
    assert_eq!(read("a.csv", "Drink,Cup,Mug,Pot\nTea,2,3,5\nMate,3,4,6").warning, "");
}

#[test]
fn headings_do_not_go_on_below_an_empty_row() {
    let reading = read("a.csv", "To,Day,Week\nZoo,2,9\nPub,3,8\n\nTandem,4,20");
    assert!(reading.warning.contains("below an empty row"), "{reading:#?}");
    assert_eq!(reading.with("Tandem"), "[row 5] Tandem | 4 | 20");
}

#[test]
fn an_encoding_that_few_letters_decide_has_a_warning() {
    assert!(read("a.csv", b"Soup;Price\n\xafurek;12 z\xb3").warning.contains("as UTF-8"));
    assert_eq!(read("a.csv", "Soup;Price\nŻurek;12 zł").warning, "");
}

#[test]
fn a_second_table_has_nothing_of_the_first() {
    check(&[
        (
            "To,Day,Week/BUS/Zoo,2,9//Bike,Hour,Day/Tandem,4,20",
            "[] Bike: Tandem | Hour: 4 | Day: 20",
        ),
        ("To,Day,Week/Zoo,2,9/Bike,Hour,Day/Tandem,4,20", "[] Bike: Tandem | Hour: 4 | Day: 20"),
        ("Summer/To,Fare/Zoo,2//Winter/To,Fare/Zoo,1", "[Winter] To: Zoo | Fare: 1"),
        ("To,Day,Week/Zoo,2,9/Pub,3,8//Mon,9:00,17:00", "[] Mon | 9:00 | 17:00"),
    ]);
}

#[test]
fn a_title_in_a_table_without_sections_ends_the_headings() {
    check(&[
        ("To,Day,Week/Zoo,2,9//Bikes/Tandem,4,20", "[Bikes] Tandem | 4 | 20"),
        ("Buses/To,Day,Week/Zoo,2,9//Bikes/Tandem,4,20/Trike,5,25", "[Bikes] Trike | 5 | 25"),
        ("To,Day,Week/Zoo,2,9/HOURS/Mon,9:00,17:00", "[HOURS] Mon | 9:00 | 17:00"),
        ("Item,Cup,Pot/Soups/Leek,2,9//Drinks/Tea,3,8", "[Drinks] Item: Tea | Cup: 3 | Pot: 8"),
        ("Item,Cup,Pot/Leek,2,9/DRINKS/Tea,3,8", "[DRINKS] Item: Tea | Cup: 3 | Pot: 8"),
    ]);
    let reading = read("a.csv", "To,Day,Week\nZoo,2,9\n\nBikes\nTandem,4,20");
    assert!(reading.warning.contains("may be another table"), "{reading:#?}");
}

#[test]
fn a_row_with_more_cells_than_the_headings_has_no_headings() {
    let rows: String = "Tea,2,3\n".repeat(40);
    let csv = read("a.csv", format!("Item,Small,Large\n{rows}Mocha,3,50,4,50\nMilk,1,2,,"));
    assert_eq!(csv.with("Mocha"), "[row 42] Mocha | 3 | 50 | 4 | 50");
    assert_eq!(csv.with("Milk"), "[row 43] Item: Milk | Small: 1 | Large: 2");
    assert!(csv.warning.ends_with("in quotes, first in row 42"), "{csv:#?}");
    let markdown = read("a.md", "|Item|Price|\n|-|-|\n|Tea|2|\n|Pie|big|4|");
    assert_eq!(markdown.with("Pie"), "[row 3] Pie | big | 4");
}

#[test]
fn an_unclosed_quote_is_named_and_merges_no_rows() {
    for rest in ["Fig,big,5\n", "Fig,\"big, sweet\",5\n", "Fig,\",5\n"] {
        let reading = read("a.csv", format!("Pie,Note,Price\nPlum,\"small,4\n{rest}Nut,dry,6"));
        assert_eq!(reading.with("Plum"), "[row 2] Pie: Plum | Note: \"small | Price: 4");
        assert_eq!(reading.with("Nut"), "[row 4] Pie: Nut | Note: dry | Price: 6");
        assert!(reading.warning.ends_with("the first is in row 2"), "{reading:#?}");
    }
    let closed = read("a.csv", "Pie,Note,Price\nPlum,\"a \"\"big\"\",\nsweet one\",4");
    assert_eq!(closed.with("Plum"), "[row 2] Pie: Plum | Note: a \"big\", sweet one | Price: 4");
    assert_eq!(closed.warning, "");
}
