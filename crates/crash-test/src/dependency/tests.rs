use bytes::BytesMut;
use proptest::prelude::*;

use super::{
    mysql::MySql,
    postgres::Postgres,
    smtp::Smtp,
    sql::{Dialect, Statement, statements},
    stream::{Decoder, Opaque, Sent, take},
    target::Target,
};

#[derive(Clone, Debug)]
enum Turn {
    Client(Vec<u8>),
    Server(Vec<u8>),
}
use Turn::{Client, Server};

/// Feeds a conversation in pieces of `size`. Returns each exchange and each answer, with the number of its turn.
fn decode<D: Decoder>(turns: &[Turn], size: usize) -> Vec<String> {
    let (mut decoder, mut found) = (D::default(), Vec::new());
    let (mut sent, mut answered) = (BytesMut::new(), BytesMut::new());
    for (at, turn) in turns.iter().enumerate() {
        let (Client(bytes) | Server(bytes)) = turn;
        for piece in bytes.chunks(size) {
            let buffer = if matches!(turn, Client(_)) { &mut sent } else { &mut answered };
            buffer.extend_from_slice(piece);
            while let Some(message) = take(&mut sent, |bytes| decoder.client_length(bytes)) {
                assert!(!message.is_empty());
                if let Sent::Exchange(label) = decoder.client_message(&message) {
                    found.push(format!("{at} {label}"));
                }
            }
            while let Some(mut message) = take(&mut answered, |bytes| decoder.server_length(bytes)) {
                assert!(!message.is_empty());
                found.extend(decoder.server_message(&mut message).then(|| format!("{at} answer")));
            }
        }
    }
    found
}

/// Each text is a type byte and a body.
fn postgres(messages: &[&str]) -> Vec<u8> {
    let frame = |text: &[u8]| [&text[..1], &(text.len() as u32 + 3).to_be_bytes(), &text[1..]].concat();
    messages.iter().flat_map(|text| frame(text.as_bytes())).collect()
}

fn mysql(sequence: u8, payload: &str) -> Vec<u8> {
    [&[payload.len() as u8, 0, 0, sequence], payload.as_bytes()].concat()
}

fn postgres_conversation() -> Vec<Turn> {
    vec![
        Client(b"\0\0\0\x08\x04\xd2\x16\x2f\0\0\0\x09\0\x03\0\0\0".into()),
        Server(postgres(&["R\0\0\0\0", "ZI"])),
        Client(postgres(&["QBEGIN; SELECT 1 FOR UPDATE; COMMIT\0", "Pa\0INSERT INTO \"orders\" VALUES ($1)\0", "S"])),
        Server(postgres(&["ZI", "1", "ZI"])),
        Client(postgres(&["QBEGIN\0", "B\0a\0", "E\0", "S", "QROLLBACK TO s\0", "QCOMMIT\0"])),
        Server(postgres(&["ZT", "ZT", "ZT", "Na notice"])),
        Server(postgres(&["CCOMMIT\0", "ZI"])),
        Client(postgres(&["QBEGIN; DELETE FROM carts; ROLLBACK\0", "B\0a\0", "E\0"])),
        Client(postgres(&["S"])),
        Server(postgres(&["ZI", "ZI"])),
    ]
}

fn mysql_conversation() -> Vec<Turn> {
    vec![
        Server(mysql(0, "\n8.0\0idid12345678\0\x7f\x7f")),
        Client([mysql(1, "\x03delete from login"), mysql(0, "\x16UPDATE `stock` SET n = ?")].concat()),
        Server(mysql(1, "\0\x07\0\0\0")),
        Client(mysql(0, "\x17\x07\0\0\0")),
        Server(mysql(1, "\0")),
        Client([mysql(0, "\x03SET AUTOCOMMIT = 0"), mysql(0, "\x03\0\x01INSERT INTO orders VALUES (1)")].concat()),
        Client(mysql(0, "\x03COMMIT")),
        Server(mysql(1, "\0")),
    ]
}

fn smtp_conversation() -> Vec<Turn> {
    vec![
        Client(b".\r\nDATA\r\n".into()),
        Server(b"354 go on\r\n".into()),
        Client(b"Subject: a\r\n\r\n..\r\nend.\r\n".into()),
        Client(b".\r\n".into()),
        Server(b"250 queued\r\n221 bye\r\n".into()),
    ]
}

proptest! {
    #[test]
    fn exchanges_are_found_however_the_bytes_are_split(size in 1..100_usize) {
        let expected = ["4 COMMIT of INSERT orders", "6 answer", "8 INSERT orders", "9 answer"];
        prop_assert_eq!(decode::<Postgres>(&postgres_conversation(), size), expected);
        let expected = ["3 UPDATE stock", "4 answer", "6 COMMIT of INSERT orders", "7 answer"];
        prop_assert_eq!(decode::<MySql>(&mysql_conversation(), size), expected);
        prop_assert_eq!(decode::<Smtp>(&smtp_conversation(), size), ["3 a mail", "4 answer"]);
        let expected = ["0 a message", "1 answer", "2 a message", "4 answer"];
        prop_assert_eq!(decode::<Opaque>(&smtp_conversation(), size), expected);
    }

    #[test]
    fn damaged_conversations_are_decoded_without_a_panic(
        changes in prop::collection::vec((0..99_usize, 0..99_usize, prop_oneof![0..6_u8, any::<u8>()]), 1..6),
    ) {
        for mut turns in [postgres_conversation(), mysql_conversation(), smtp_conversation()] {
            let count = turns.len();
            for (turn, at, byte) in &changes {
                let (Client(bytes) | Server(bytes)) = &mut turns[turn % count];
                let at = at % bytes.len();
                bytes[at] = *byte;
            }
            for decode in [decode::<Postgres>, decode::<MySql>, decode::<Smtp>] {
                prop_assert_eq!(decode(&turns, 3), decode(&turns, 1000));
            }
        }
    }

    #[test]
    fn strings_and_comments_are_not_statements(text in r"(; commit |'|\\|--|é|\$\$| )*") {
        let expected = [Statement::Write("INSERT t".to_owned()), Statement::Rollback];
        let quoted = text.replace('\'', "''");
        let sql = format!("/* {text} */ WITH a AS (SELECT $q${text}$q$) INSERT INTO t VALUES ('{quoted}'); ROLLBACK");
        prop_assert_eq!(&statements(sql.as_bytes(), Dialect::Postgres), &expected);
        let quoted = text.replace('\\', r"\\").replace('\'', r"\'");
        let sql = format!("-- {text}\nINSERT t VALUES ('{quoted}'); ROLLBACK");
        prop_assert_eq!(&statements(sql.as_bytes(), Dialect::MySql), &expected);
    }

    #[test]
    fn only_loopback_is_accepted_by_default(rest in r"(127\.0\.0\.1|localhost|example|[@:/?#.\\é1]){1,7}") {
        if let Ok(target) = Target::parse("A", &format!("http://{rest}"), false) {
            let url = url::Url::parse(&format!("http://{}", target.address)).unwrap();
            let host = url.host_str().unwrap();
            prop_assert!(host == "localhost" || host.parse::<std::net::IpAddr>().unwrap().is_loopback());
        }
    }
}

#[test]
fn offers_of_tls_are_removed() {
    let mut offer = *b"250-STARTTLS\r\n";
    Smtp::default().server_message(&mut offer);
    assert_eq!(&offer, b"250-XTARTTLS\r\n");
    let mut greeting = mysql(0, "\n8.0\0idid12345678\0\x7f\x7f");
    MySql::default().server_message(&mut greeting);
    assert!(greeting.ends_with(b"\x5f\x77"));
}

#[test]
fn the_application_gets_its_url_with_the_address_of_the_relay() {
    for (url, address, relayed) in [
        ("http://localhost:80", "localhost:80", "http://127.0.0.1:7"),
        ("https://pay.example/v1", "pay.example:443", "http://127.0.0.1:7/v1"),
        ("postgresql+psycopg://a:p@ss@[::1]/shop", "[::1]:5432", "postgresql+psycopg://a:p@ss@127.0.0.1:7/shop"),
        ("jdbc:mysql://127.0.0.1:1?user=a@b", "127.0.0.1:1", "jdbc:mysql://127.0.0.1:7?user=a@b"),
    ] {
        let target = Target::parse("MY_SHOP_URL", url, true).unwrap();
        let [(_, url), port] = target.variables_through(([127, 0, 0, 1], 7).into());
        assert_eq!((&*target.name, &*target.address, &*url), ("my-shop", address, relayed));
        assert_eq!(port, ("MY_SHOP_URL_PORT".to_owned(), "7".to_owned()));
    }
}

#[test]
fn a_wrong_dependency_says_what_to_do_and_shows_no_password() {
    for (variable, url, advice) in [
        ("A", "postgresql://a:secret@db.example/shop", "--remote-dependencies"),
        ("A", "postgresql://a:secret@localhost/shop?host=db.example", "bypass the relay"),
        ("A", "postgresql:///shop", "one host"),
        ("A", "localhost:25", "write a URL"),
        ("A", "smtps://localhost", "the scheme must be"),
        ("A", "tcp://localhost", "add the port"),
        ("A", "$SEMEL_UNSET", "is not set"),
        ("PORT", "http://localhost", "remove that"),
        ("postgresql://a:secret@localhost?a", "b", "VARIABLE=URL"),
    ] {
        let error = format!("{:#}", Target::parse(variable, url, false).unwrap_err());
        assert!(error.contains(advice) && !error.contains("secret"), "{error}");
    }
}
