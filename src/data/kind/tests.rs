use std::assert_matches;

use super::*;

fn judged(cells: &str, marks: &[DecimalMark], separator: u8) -> Result<Column, Unclear> {
    let mut evidence = Clues::default();
    for (row, cell) in cells.split('|').enumerate() {
        evidence.add(row, cell, false);
    }
    evidence.judge(marks, separator)
}

fn values(cells: &str) -> Vec<f64> {
    let column = judged(cells, &[], b';').unwrap();
    let mut out = Vec::new();
    for cell in cells.split('|') {
        assert!(column.push(cell, None, &mut out), "{cell}");
    }
    out
}

#[test]
fn numbers_are_read_as_people_write_them() {
    for (cells, is) in [
        ("1,5|2|1.234,5", [1.5, 2.0, 1234.5]),
        ("1.5|2|1,234.5", [1.5, 2.0, 1234.5]),
        ("950|1,250|2,5", [950.0, 1.25, 2.5]),
        ("984|658|2,607", [984.0, 658.0, 2607.0]),
        ("15.0%|7 %|20%", [15.0, 7.0, 20.0]),
        ("$1,250.50|$-3|-$4", [1250.5, -3.0, -4.0]),
        ("(12)|1 234 567|12'000", [-12.0, 1_234_567.0, 12_000.0]),
        ("5 kg|12kg|.5", [5.0, 12.0, 0.5]),
        ("1e3|true|−2", [1000.0, 1.0, -2.0]),
    ] {
        assert_eq!(values(cells), is, "{cells}");
    }
    let gaps = values("1.5|-|n.a.|2|3|4");
    assert!(gaps[1].is_nan() && gaps[2].is_nan() && gaps[3] == 2.0);
}

#[test]
fn an_open_mark_is_decided_by_the_file_or_refused() {
    let mark = |cells, marks: &[DecimalMark], separator| {
        judged(cells, marks, separator).map(|column| column.mark)
    };
    assert_eq!(mark("1.250|2.500", &[], b','), Ok(DecimalMark::Point));
    assert_eq!(mark("1.250|2.500", &[DecimalMark::Comma], b';'), Ok(DecimalMark::Comma));
    assert_eq!(mark("1.250|2.500", &[], b';'), Err(Unclear::Open("1.250".into())));
    assert_eq!(mark("1.250|0.500", &[], b';'), Ok(DecimalMark::Point));
    assert_eq!(mark("1,250|2,500", &[], b','), Ok(DecimalMark::Point));
    assert_eq!(mark("1,250|2,500", &[], b';'), Err(Unclear::Open("1,250".into())));
    assert_eq!(mark("1.250,5|2,250.5", &[], b';'), Err(Unclear::Open("1.250,5".into())));
}

#[test]
fn dates_are_days() {
    assert_eq!(values("1970-01-02|1970-01-03T12:00:00|1970-01-01 06:00"), [1.0, 2.5, 0.25]);
    assert_eq!(values("02.01.1970|31.01.1970"), [1.0, 30.0]);
    assert_eq!(values("1/31/1970|1/2/1970"), [30.0, 1.0]);
    assert_eq!(values("1970-01-01T02:00:00+02:00"), [0.0]);
    assert_eq!(values("2 Jan 1970|31-Jan-1970|January 5, 1970"), [1.0, 30.0, 4.0]);
    assert_matches!(judged("1/2/1970|3/4/1970", &[], b','), Err(Unclear::Dates(_)));
    assert_eq!(judged("1.2.3|1.2.4|1.2.3|1.2.4", &[], b',').unwrap().kind.features(), 1);
}

#[test]
fn words_become_features() {
    assert_eq!(values("yes|No|YES"), [1.0, 0.0, 1.0]);
    assert_eq!(values("male|female|male"), [1.0, 0.0, 1.0]);
    assert_eq!(values("a|b|c|a|b|c")[..6], [1.0, 0.0, 0.0, 0.0, 1.0, 0.0]);
    let typed = "Oslo|Rome|Oslo|Rome|oslo|ROME.|K\u{f6}ln|Ko\u{308}ln|A|a";
    let kind = judged(typed, &[], b',').unwrap().kind;
    assert_eq!(
        kind,
        Kind::Words(["A", "Ko\u{308}ln", "Oslo", "Rome", "a"].map(String::from).into())
    );
    assert_eq!(values(typed)[7 * 5..8 * 5], [0.0, 1.0, 0.0, 0.0, 0.0]);
    let ids: String = (0..200).map(|row| format!("A{row}B|")).collect();
    assert_eq!(judged(ids.trim_end_matches('|'), &[], b',').unwrap().kind, Kind::Text);
    let city = Kind::Words(["Oslo", "Rome", "Wien"].map(String::from).into());
    assert_eq!(city.names("city"), ["city=Oslo", "city=Rome", "city=Wien"]);
    let mut out = Vec::new();
    let column = Column { kind: city, ..Column::plain() };
    assert!(!column.push("Paris", None, &mut out) && column.push("Rome", None, &mut out));
    assert_eq!(out, [0.0, 0.0, 0.0, 0.0, 1.0, 0.0]);
}

#[test]
fn one_word_among_numbers_is_an_error() {
    let is = Err(Unclear::Stray(1, "x".into()));
    assert_eq!(judged("1|x", &[], b','), is);
    assert_eq!(judged("1|x|3|4|5|6|7|8", &[], b','), is);
    let codes = "A5|7|B9|12|C1|3|A5|7|B9|12|C1|3|A5|7|B9|12|C1|3|Z|7";
    assert_matches!(judged(codes, &[], b',').unwrap().kind, Kind::Words(_));
}
