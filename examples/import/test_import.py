"""The import example, and a short form of its demo."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from amounts import parse_cents
from hypothesis import given, settings
from hypothesis import strategies as st
from kit import Sandbox, start_dev
from payments_csv import read

HERE = Path(__file__).parent
SAMPLE = (HERE / "sample.csv").read_text("utf-8")


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    def run(script, *arguments):
        env = {**os.environ, "SEMEL_ENDPOINT": node.url}
        return subprocess.run([sys.executable, HERE / script, *arguments], env=env, capture_output=True, text=True)

    with Sandbox(tmp_path_factory.mktemp("node")) as box:
        node = start_dev(box)
        yield run


@pytest.fixture
def file(tmp_path):
    return tmp_path / "payments.csv"


def test_killed_twice_and_resumed(run):
    demo = run("demo.py", "--rows", "5000")
    assert demo.returncode == 0, demo.stdout + demo.stderr
    assert demo.stdout.count("killed at") == 2
    assert demo.stdout.endswith("5000 rows in the database: 0 twice, 0 missing\n")
    assert "5000/5000" in demo.stderr


@pytest.mark.parametrize("count", [700, pytest.param(20_000, marks=pytest.mark.slow)])
def test_a_mailing_through_kills_a_deploy_and_429(run, count):
    demo = run("mailing_demo.py", "--mails", str(count))
    assert demo.returncode == 0, demo.stdout + demo.stderr
    assert demo.stdout.count(", at request") == 5
    assert demo.stdout.endswith(f"{count * 99 // 100} sent, {count // 100} declined, 2 held: 0 twice, 0 missing\n")


def test_a_file_that_is_fixed_and_edited(run, file):
    def load(text):
        file.write_text(text, "utf-8")
        return run("import_csv.py", file, file.with_suffix(".db"))

    assert "line 7: 'ten' is not an amount" in load(SAMPLE + "pay-1,Shop,ten\n").stderr
    assert load(SAMPLE).stdout == "5 imported, 0 already imported, 0 failed\n"
    edited = load("Amount;ID;Name\n1;nº 9;New\n0,76;pay-1005;Corner Store\n19,9;pay-1001;Café Nord")
    assert (edited.returncode, edited.stdout) == (1, "1 imported, 1 already imported, 1 failed\n")
    assert "line 3, id 'pay-1005'" in edited.stderr


@pytest.mark.filterwarnings("ignore:the file is not UTF-8")
@pytest.mark.parametrize(
    "data",
    [
        '"id","name","amount"\r\n007,Café,"1,234.50"\r\n,,\r\n'.encode("utf-8-sig"),
        "id|name|amount\n7\0|Café|1.23450E+03".encode(),
        "sep=;\nPayments\n\nID;Name;Amount;\n7;Café;1.234,50 €;".encode("cp1252"),
        "amount\tnote\tname\tid\r1\xa0234,5\t\t Cafe\u0301\t7.0\r".encode("utf-16"),
    ],
)
def test_spreadsheet_formats(file, data):
    file.write_bytes(data)
    assert [payment for _, payment in read(file)] == [("7", "Café", 123450)]


@pytest.mark.parametrize(
    "line", ["a,b,1.234", "a,b,1.2E+04", "a,b,1,50", "a,b,", "a,b", "Total,,5", "1.2E+15,b,1", 'a,"b,1']
)
def test_doubtful_rows_are_refused(file, line):
    file.write_text(f"id,name,amount\n{line}\n")
    with pytest.raises(ValueError, match="line 2"):
        list(read(file))


@pytest.mark.parametrize(
    "text",
    [
        "id,name,amount,note\np1,Rent,1,234.50,",
        "id,name,amount,note\np1,Rent,1,234.50",
        "id,name,amount,note\np1,Rent,12,50 €\np2,Tea,3.00,May",
        "id,name,amount,\np1,Rent,-$1,234.50",
        "id,name,amount,note,memo\np1,Rent,(1,234,567.00)",
        "id,name,amount,note\np1,Rent,1,234",
        "amount,id,name,note\n1,234.50,p1,Rent",
        "id,name,amount,fee\np1,Rent,1,234.50,\np2,Tea,3.00,0.10",
        "id;name;amount;note\np1;Rent;2024;500,00;",
        "id,name,amount,fee\np1,500.00,2.00",
    ],
)
def test_shifted_cells_are_refused(file, text):
    file.write_text(text, "utf-8")
    with pytest.raises(ValueError, match="line 2"):
        list(read(file))


@pytest.mark.parametrize(
    "text",
    [
        "id,name,amount,fee\np1,Rent,1,234.50\np2,Tea,3.00,0.10",
        "id,name,amount,year\np1,Rent,1,2024\np2,Tea,3,2025",
        "id,name,amount,note\np1,Rent,1,,\np2,Tea,3,12 May",
        "id;name;amount;fee\np1;Rent;1;234,50\np2;Tea;3;",
    ],
)
def test_whole_amounts_beside_other_columns(file, text):
    file.write_text(text)
    assert [payment.cents for _, payment in read(file)] == [100, 300]


@settings(deadline=None, database=None, derandomize=True)
@given(st.integers(-(10**13), 10**13), st.sampled_from([",.", ".,", " ,", "'."]))
def test_amounts_in_any_locale(cents, separators):
    assert parse_cents(f"{cents / 100:,.2f}".translate(str.maketrans(",.", separators))) == cents


@pytest.mark.parametrize(
    "line",
    [
        "Total amount,,11.00",
        "Total (2 rows),all,12.00",
        "Yhteensä,,11.00",
        "3,Total,11.00",
        "c,C,€5.00",
        "c,C,5.00 CAD",
        "c,C,$5 EUR",
        "c,C,1$2",
        "c,C,5 MIO",
        "c,C,5,EUR",
    ],
)
def test_totals_and_other_currencies_are_refused(file, line):
    file.write_text(f"id,name,amount,currency\na,A,$5.00\nb,B,6.00,usd\n{line}\n", "utf-8")
    with pytest.raises(ValueError, match="line 4"):
        list(read(file))


def test_currency_codes_and_rows_that_only_resemble_totals(file):
    file.write_text("id;name;amount\na;A;5,00 EUR\nb;;eur 6\ntotal-7;Total Energies;11 €\nd;D;-€2", "utf-8")
    assert [payment.cents for _, payment in read(file)] == [500, 600, 1100, -200]


def test_without_ids_equal_rows_are_counted(run, file):
    def load(text):
        file.write_text(text)
        return run("import_csv.py", file, file.with_suffix(".db")).stdout

    assert load("date,name,amount\nMay 1,A,5\nMay 1,A,5\nMay 1,B,6") == "3 imported, 0 already imported, 0 failed\n"
    longer = "Amount;Name;Date;\n6,00;B;May 1\n6;B;June 1\n" + "5,00;A;May 1\n" * 3
    assert load(longer) == "2 imported, 3 already imported, 0 failed\n"
