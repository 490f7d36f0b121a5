//! Properties of the reader and the planner. `tests/cli/test_settle.py` has the cases, against a node.

use std::collections::BTreeMap;

use proptest::prelude::*;
use semel_core::id::{Key, Operation, Position, Principal, RecordId, Tenant, Time};

use super::*;
use crate::service::held::{freeing::Freeing, triage::Action};

fn held(number: usize, key: &str) -> Held {
    Held {
        id: RecordId {
            tenant: Tenant::parse("acme").expect("a tenant"),
            principal: Principal::parse("").expect("a principal"),
            operation: Operation::parse("pay").expect("an operation"),
            key: Key::parse(key).expect("a key"),
        },
        version: Position(7),
        state: "indeterminate".to_owned(),
        since: Time(1000),
        reason: "in_flight".to_owned(),
        service: String::new(),
        downstream_key: format!("sml_{number:a>40}"),
        labels: BTreeMap::new(),
        has_steps: false,
        has_id: false,
        actions: vec![Action::Completed, Action::NoEffect],
        is_reserved: false,
        lacks_request: false,
        outer_call: None,
        request: None,
        step_count: None,
        freeing: Freeing { may_act_from: Some(Time(0)), may_act_until: Some(Time(1060)), refuses_no_effect: false },
    }
}

fn plan(file: &[u8], options: Options, records: &[Held]) -> Result<Plan, Mistakes> {
    let options = Options { evidence: "the bank".to_owned(), written_at: Time(u64::MAX / 2), ..options };
    Draft::new(Source::read(file, options)?, records.to_vec(), None)?.plan()
}

fn rest(matching: &str, rows: usize, as_of: u64) -> Options {
    Options {
        matching: matching.parse().ok(),
        ran: vec!["all".parse().unwrap()],
        frees_rest: true,
        rows: Some(rows),
        as_of: Some(Time(as_of)),
        outcome: Some(Outcome::default()),
        selection: Selection { since: Some(Time(0)), ..Selection::default() },
        operation: Operation::parse("pay").ok(),
        ..Options::default()
    }
}

fn freed(plan: &Plan) -> Vec<&str> {
    plan.entries.iter().filter(|entry| entry.outcome.is_none()).map(|entry| entry.id.key.as_str()).collect()
}

#[test]
fn evidence_counts_from_the_last_moment_of_a_possible_effect() {
    let records = [held(0, "a"), held(1, "b")];
    let at = |as_of| plan(b"key\na\n", rest("key", 1, as_of), &records).unwrap();
    assert_eq!(freed(&at(1060)), ["b"]);
    let early = at(1059);
    assert_eq!((freed(&early), early.conclusive_at), (vec![], Some(Time(1060))));

    let freeing = Freeing { may_act_until: None, ..records[1].freeing };
    let without_time = [held(0, "a"), Held { freeing, ..held(1, "b") }];
    assert!(freed(&plan(b"key\na\n", rest("key", 1, 1060), &without_time).unwrap()).is_empty());
}

#[test]
fn a_request_that_may_have_had_another_name_stays_held() {
    let records = [held(0, "a"), Held { reason: "other_name".to_owned(), ..held(1, "b") }];
    let plan = plan(b"key\na\n", rest("key", 1, 1_000_000), &records).unwrap();
    assert_eq!(plan.left.into_keys().collect::<Vec<_>>(), [Left::OtherName]);
}

#[test]
fn absence_proves_nothing_without_the_time_of_the_first_attempt() {
    let records = [held(0, "a"), Held { freeing: Freeing::default(), ..held(1, "b") }];
    let plan = plan(b"key\na\n", rest("key", 1, 1_000_000), &records).unwrap();
    assert_eq!(plan.left.into_keys().collect::<Vec<_>>(), [Left::UnknownStart]);
}

#[test]
fn a_whole_number_with_a_point_is_the_same_status() {
    let options = Options { ran: vec!["status=2".parse().unwrap()], ..rest("key", 3, 2000) };
    let records = [held(0, "a"), held(1, "b"), held(2, "c")];
    let plan = plan(b"key,status\na,2.0\nb,-2.0\nc,20\n", options, &records).unwrap();
    assert_eq!(Vec::from_iter(plan.entries.iter().map(|entry| entry.id.key.as_str())), ["a"]);
}

/// An encoding, with a provider's headings for the order and its status, a success and a failure.
const CODE_PAGES: [(&str, [&str; 4]); 10] = [
    ("GBK", ["商户订单号", "交易状态", "成功", "失败"]),
    ("gb18030", ["订单ID", "状态", "成功", "失败"]),
    ("Big5", ["訂單編號", "狀態", "成功", "失敗"]),
    // The second byte of ポ is a `|`.
    ("Shift_JIS", ["注文番号", "ポイント状態", "完了", "失敗"]),
    ("EUC-JP", ["注文番号", "状態", "完了", "失敗"]),
    ("EUC-KR", ["주문번호", "상태", "성공", "실패"]),
    ("windows-1252", ["Référence", "État", "Succès", "Refusé"]),
    ("windows-1250", ["Zamówienie", "Stan", "Opłacone", "Błąd"]),
    ("windows-1251", ["Номер заказа", "Статус", "Оплачен", "Отказ"]),
    ("KOI8-R", ["order", "status", "Оплачен", "Отказ"]),
];

fn encoded(encoding: &str, text: &str) -> Vec<u8> {
    let (bytes, _, is_lossy) = encoding_rs::Encoding::for_label(encoding.as_bytes()).unwrap().encode(text);
    assert!(!is_lossy, "{encoding}: {text}");
    bytes.into_owned()
}

#[test]
fn a_file_that_is_not_utf_8_needs_its_encoding() {
    let error = |file: &[u8], encoding: Option<&str>| {
        let options = Options { encoding: encoding.map(str::to_owned), ..rest("key", 1, 2000) };
        plan(file, options, &[]).unwrap_err().to_string()
    };
    for (error, start) in [
        (error(b"key,note\na,\xe9\n", None), "line 2 is not valid UTF-8"),
        (error(b"k\0e\0y\0", None), "line 1: the file has NUL bytes"),
        (error(b"key\na\n", Some("ansi")), "`ansi` is not an encoding"),
    ] {
        assert!(error.starts_with(start) && error.contains("--encoding"), "{error}");
    }
}

/// Long keys as applications make them. Those of one kind differ only in `number`.
fn long_key(kind: usize, number: usize) -> String {
    match kind {
        0 => format!("payout-2030-01-acme-trading-limited-invoice-{number:04}"),
        1 => format!("{number}f3a9c1e-77b2-4d0e-9a41-0c5e8b6d2f1{number}"),
        _ => format!("{number:04}/Northwind/monthly_settlement/EUR/2030-01"),
    }
}

/// What banks do to a reference: they cut it at either end, wrap it, and change its case and punctuation.
fn mangled(key: &str, (length, keeps_start): (usize, bool), wrapping: [&str; 2], spelling: usize) -> String {
    let cut = if keeps_start { &key[..length] } else { &key[key.len() - length..] };
    let text = [wrapping[0], cut, wrapping[1]].concat();
    match spelling {
        0 => text,
        1 => text.to_uppercase(),
        2 => text.replace(['-', '_', '/'], " "),
        _ => text.replace(['-', '_', '/'], "").to_uppercase(),
    }
}

/// A plan that has also been shown these completed records.
fn plan_beside(file: &str, options: Options, records: &[Held], completed: &[Held]) -> Plan {
    let options = Options { evidence: "the bank".to_owned(), written_at: Time(u64::MAX / 2), ..options };
    let mut draft = Draft::new(Source::read(file.as_bytes(), options).unwrap(), records.to_vec(), None).unwrap();
    while draft.wanted_page().is_some() {
        draft.take_page(completed, None);
    }
    draft.plan().unwrap()
}

#[test]
fn a_row_that_ran_needs_a_record_or_an_exclusion() {
    let [ran, lost, done] = [0, 1, 2].map(|number| held(number, &long_key(0, number)));
    let file = format!("key,type\n{},a\n{},a\nREF-8841,b\n", ran.id.key, done.id.key);
    let (records, completed) = ([ran, lost.clone()], [Held { state: "completed".to_owned(), ..done }]);
    let stopped = plan_beside(&file, rest("key", 3, 2000), &records, &completed);
    assert_eq!((stopped.totals(), Vec::from_iter(stopped.problems.iter().map(|it| it.0))), ([1, 0, 1], vec![4]));
    let options = Options { ignore: vec![("type".to_owned(), "b".to_owned())], ..rest("key", 3, 2000) };
    assert_eq!(freed(&plan_beside(&file, options, &records, &completed)), [lost.id.key.as_str()]);
}

#[test]
fn a_row_may_omit_its_last_empty_cells() {
    let records = ["a", "b", "c", "zz"].map(|key| held(key.as_bytes()[0].into(), key));
    let totals = |file: &str| {
        let options = Options { ran: vec![r#"refund="""#.parse().unwrap()], ..rest("key", 3, 2000) };
        plan(file.as_bytes(), options, &records).unwrap().totals()
    };
    for end in ["", "\n", "\nRows: 3\n"] {
        assert_eq!(totals(&format!("key,sum,refund,note\na,1\nb,1,1\nc,1{end}")), [2, 1, 1], "{end:?}");
    }
    assert_eq!(totals("key,sum,refund,note\na,1,\nb,1,1\nc,1"), [1, 0, 3], "the refund may be cut off");
}

proptest! {
    #[test]
    fn a_key_that_the_bank_has_mangled_is_never_freed(
        kind in 0..4_usize,
        cut in (18..=35_usize, any::<bool>()),
        wrapping in prop::sample::select(&[["", ""], ["EREF+", ""], ["EREF+", "KREF+7"], ["Ref. ", "..."], ["NR", "X"]][..]),
        spelling in 0..4_usize,
        (is_excluded, is_in_purpose) in any::<(bool, bool)>(),
    ) {
        let records = [held(0, "first"), held(1, &long_key(kind, 1))];
        let by_downstream_key = kind == 3;
        let name = |record: &Held| if by_downstream_key { record.downstream_key.clone() } else { record.id.key.to_string() };
        let reference = mangled(&name(&records[1]), cut, wrapping, spelling);
        let cells = if is_in_purpose { format!("NOTPROVIDED,{reference}") } else { format!("{reference},") };
        let file = format!("ref,purpose,type\n{},,own\n{cells},other\n", name(&records[0]));
        let ignore = Vec::from_iter(is_excluded.then(|| ("type".to_owned(), "other".to_owned())));
        let options = Options { ignore, ..rest(if by_downstream_key { "downstream_key=ref" } else { "key=ref" }, 2, 2000) };
        prop_assert_eq!(plan_beside(&file, options, &records, &[]).totals(), [1, 0, 1], "{}", file);
    }

    #[test]
    fn an_export_in_a_code_page_settles_as_in_utf_8(
        (encoding, [order, status, paid, failed]) in prop::sample::select(&CODE_PAGES[..]),
        separator in "[,;|\t]",
        end in "\r?\n",
        has_title in any::<bool>(),
        are_paid in any::<[bool; 3]>(),
    ) {
        let records = ["a", "b", "c", "d", "zz"].map(|key| held(key.as_bytes()[0].into(), key));
        let mut text = if has_title { format!("#{status} 2030{end}") } else { String::new() };
        text += &format!("{status}{separator}\"{order}\"{end}");
        for (key, is_paid) in ["a", "b", "c", "d"].into_iter().zip([true].into_iter().chain(are_paid)) {
            text += &format!("{}{separator}{key}{end}", if is_paid { paid } else { failed });
        }
        let verdicts = |file: &[u8], encoding: &str| {
            let (ran, encoding) = (vec![format!("{status}={paid}").parse().unwrap()], Some(encoding.to_owned()));
            let options = Options { ran, encoding, ..rest(&format!("key={order}"), 4, 2000) };
            let entries = plan(file, options, &records).map(|plan| plan.entries);
            entries.map(|all| Vec::from_iter(all.into_iter().map(|entry| (entry.id.key, entry.outcome.is_some()))))
        };
        let expected = verdicts(text.as_bytes(), "utf-8").unwrap();
        prop_assert!(expected.len() >= 2);
        prop_assert_eq!(verdicts(&encoded(encoding, &text), encoding), Ok(expected));
    }

    #[test]
    fn any_export_is_inert_and_comes_back_as_verdicts(key in "[ -~]{1,12}", label in "[;=@\"\t\n a-c]{0,6}\\PC{0,4}") {
        let record = Held { labels: [(label.clone(), label)].into(), ..held(0, &key) };
        let file = String::from_utf8(export(std::slice::from_ref(&record), Time(2000))).unwrap();
        for separator in *b",;" {
            let mut reader = csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(file.as_bytes());
            for row in reader.records() {
                let is_formula = |cell: &str| cell.starts_with(['=', '+', '-', '@']);
                prop_assert!(!row.unwrap().iter().any(is_formula), "{file}");
            }
        }
        let filled = file.replacen("Z,,", "Z,no_effect,", 1);
        let plan = plan(filled.as_bytes(), Options::default(), &[record]).unwrap();
        prop_assert_eq!(freed(&plan), [key.as_str()], "{:?}", plan.problems);
    }

    #[test]
    fn a_file_that_is_cut_anywhere_frees_nothing_that_ran(cut in 0..40_usize) {
        let records: Vec<Held> = ["1", "12", "123", "9"].iter().enumerate().map(|(at, key)| held(at, key)).collect();
        let file = b"note,key\nfirst,1\n\"a\nb\",12\nlast one,123\n";
        if let Ok(plan) = plan(&file[..cut.min(file.len())], rest("key", 3, 2000), &records) {
            prop_assert!(freed(&plan).iter().all(|key| *key == "9"), "{plan:?}");
        }
    }
}

#[test]
fn fuzz_settle_file() {
    let records = [held(0, "order-0001"), held(1, "123456789012345678"), held(2, "007")];
    let provider = format!("Title\r\nid;key\r\n\"a\nb\";order-0001\r\n{};x\r\n", held(9, "a").downstream_key);
    let verdicts = String::from_utf8(export(&records, Time(2000))).unwrap().replace("Z,,", "Z,no_effect,");
    let target = semel_fuzz::Target {
        name: "settle_file",
        good: vec![provider.into_bytes(), verdicts.into_bytes(), "订单,备注\n007,茶\nx,\n".into()],
        words: &[
            "\"",
            "\r\n",
            "\t",
            "\u{feff}",
            "key",
            "verdict",
            "completed",
            "1.2E+17",
            "=\"007\"",
            "'",
            "é",
            "sml_",
        ],
        cases: 500,
    };
    target.run(
        |_| {},
        |file| {
            let [by_key, by_id, in_chinese] = ["key", "downstream_key=id", "key=订单"].map(|name| rest(name, 2, 2000));
            let plans = [Options::default(), by_key, by_id, in_chinese].map(|options| plan(file, options, &records));
            for plan in plans.iter().flatten() {
                assert!(plan.problem_count == 0 || freed(plan).is_empty(), "S1");
                assert_eq!(plan.totals().iter().sum::<usize>(), records.len());
            }
            plans.iter().any(Result::is_ok)
        },
    );
}

fn headings(file: &str) -> Vec<String> {
    Survey::read(file.as_bytes(), None, None).unwrap().columns().into_iter().map(|column| column.heading).collect()
}

#[test]
fn a_survey_finds_the_headings_without_being_told_one() {
    for file in [
        "id,state,note\n1,paid,a\n2,paid,b\n",
        "id;state;note\n1;paid;a, b, c, d\n2;paid;1,50\n",
        "Payments\nAccount,ACME\n\nid,state,note\n1,paid,a\n2,paid,b\nTotal,2\n",
        "Payments,,\nid,state,note\nx,paid\ny,paid\n",
        "id\tstate\tnote\nx\tpaid\ta\n",
    ] {
        assert_eq!(headings(file), ["id", "state", "note"], "{file}");
    }
}

#[test]
fn a_survey_counts_the_spellings_of_a_status_together_and_offers_the_best_column() {
    let file = b"n,key,status\n1,2,Paid\n7,1,paid \n8,9,\"held, for now\"\n";
    let survey = Survey::read(file, None, None).unwrap();
    assert_eq!(survey.columns()[2].values, [("Paid".to_owned(), 2), ("held, for now".to_owned(), 1)]);
    let fits = survey.fits(&[held(0, "1"), held(1, "2"), held(2, "3")]);
    let [Fit { column, field, named: 2, held: 3, .. }] = &fits[..] else { panic!("{fits:?}") };
    assert_eq!([column, field], ["key", "key"]);
}

#[test]
fn the_forms_messages_name_no_flag() {
    let options =
        Options { wording: Wording::Form, frees_rest: true, matching: "key".parse().ok(), ..Options::default() };
    let mistakes = Source::read(b"key\na\n", options).err().unwrap();
    let asked = Vec::from_iter(mistakes.iter().map(|(question, _)| *question));
    let [since, as_of, rows] = [Question::Since, Question::AsOf, Question::Rows];
    assert_eq!(asked, [Question::Evidence, since, as_of, rows, Question::Ran, Question::Operation]);
    assert!(!mistakes.to_string().contains("--"), "{mistakes}");
}
