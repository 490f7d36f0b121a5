"""Settling from exports in the layouts that providers use, with fees, payouts, reversals and footers."""

import random
import re
import uuid

import pytest
from test_settle import MAIL, Queue, left, lines, totals

# Each has the flags, and then the headings and rows.
# The order `paid` stands, `undone` was reversed, and `lost` never ran.
EXPORTS = {
    "balance": """--ran=type=charge --ignore=type=stripe_fee,payout
        id,Type,Source,Amount,Fee,ref
        txn_1,charge,ch_1,30.00,1.17,paid
        txn_2,charge,ch_2,40.00,1.46,undone
        txn_3,refund,ch_2,-40.00,0.00,undone
        txn_4,stripe_fee,,-2.00,0.00,
        txn_5,payout,po_1,-25.37,0.00,""",
    "refund without a reference": """--ran=type=charge --ignore=type=refund
        id,Type,Source,Amount,ref
        txn_1,charge,ch_1,30.00,paid
        txn_2,charge,ch_2,40.00,undone
        txn_3,refund,ch_2,-40.00,""",
    "one row for each payment": """--ran=status=paid --ran=amountrefunded=0.00
        id,Amount,Amount Refunded,Refunded date (UTC),Cancel URL,Status,Description,ref
        ch_1,30.00,0.00,,/back,Paid,Return flight,paid
        ch_2,40.00,40.00,2030-01-31,/back,Paid,Tea,undone""",
    "one row for each stage": """--ran=type=authorised,settled --ignore=type=received,sentforsettle,fee,merchantpayout
        id,ref,Type,Authorised (PC)
        8515,paid,Received,
        8515,paid,Authorised,30.00
        8515,paid,SentForSettle,-30.00
        8515,paid,Settled,
        8515,paid,Fee,
        8516,undone,Authorised,40.00
        8516,undone,Cancelled,-40.00
        ,,MerchantPayout,""",
    "type beside status": """--ran=status=completed --ignore=type=general_withdrawal
        Type,Status,Gross,id,ref
        Express Checkout Payment,Completed,30.00,1AB,paid
        Express Checkout Payment,Completed,40.00,2AB,undone
        Payment Refund,Completed,-10.00,3AB,undone
        general_withdrawal,Completed,-60.00,4AB,N/A""",
    "credit": """--ran=status=settled
        id,Transaction Type,Status,ref
        b1,sale,settled,paid
        b2,sale,settled,undone
        b3,credit,settled,undone""",
    "late failure": """--ran=action=confirmed
        event,action,id,ref
        EV2,confirmed,PM1,paid
        EV3,confirmed,PM2,undone
        EV4,failed,PM2,undone""",
    "bank statement": """--ignore=Buchungstext=Entgelt
        id;Buchungstext;ref;Betrag
        1;Gutschrift;paid;30,00
        2;Gutschrift;undone;40,00
        3;Rücklastschrift;undone;40,00-
        4;Entgelt;;3,00-""",
    "unknown words": """--ran=etat=payé --ran=nature=vente --ignore=nature=frais
        ref;etat;nature;id
        paid;payé;vente;1
        undone;payé;vente;2
        undone;annulé;vente;2
        ;payé;frais;3""",
}


@pytest.fixture
def queue(box, node):
    queue = Queue(box, node, f"t-{uuid.uuid4()}")
    for key in ("paid", "undone", "lost"):
        queue.hold(key)
    return queue


def kinds(plan):
    return {(kind["kind"], kind["meaning"]): kind["rows"] for kind in plan["kinds"]}


@pytest.mark.parametrize("layout", EXPORTS)
def test_only_a_payment_that_stands_is_completed_and_the_rest_is_freed(queue, layout):
    flags, headings, *rows = (line.strip() for line in EXPORTS[layout].splitlines())
    gap = re.sub("[^,;]", "", headings)
    queue.box.file("body.json", '{"id":"{{id}}"}')
    for seed, footer in enumerate([[], ["Total" + gap], ["", f"Rows{gap[0]}{len(rows)}", "Made at noon" + gap]]):
        random.Random(seed).shuffle(rows)
        plan = queue.rest("\n".join([headings, *rows, *footer, ""]), "key=ref", *flags.split(), rows=len(rows))
        why = "not as a success" if layout == "one row for each payment" else "reversed"
        assert (totals(plan), left(plan, why)) == ((1, 1, 1), ["undone"]), (rows, footer)
        assert why != "reversed" or re.match(r"pay undone stays held: line \d+ has ", plan["notes"][0])
        assert sum(kinds(plan).values()) == len(rows) + len([line for line in footer if line])
    queue.apply()
    assert (queue.held(), queue.replay("paid")[0]) == (["undone"], 201)


def test_a_row_without_a_reference_stops_the_rest_until_it_is_explained(queue):
    text = "type,ref\ncharge,paid\nadjustment,\nadjustment,undone\nfee,\n"
    plan = queue.rest(text, "key=ref", "--ran=type=charge", "--ignore=type=fee", status=1)
    assert (totals(plan), lines(plan)) == ((1, 0, 2), [3])
    assert "--ignore 'type=adjustment'" in plan["problems"][0]["problem"]
    flags = ["--ran=type=charge", "--ignore=type=adjustment,fee"]
    plan = queue.rest(text, "key=ref", *flags)
    assert (totals(plan), left(plan, "not as a success")) == ((1, 1, 1), ["undone"])
    assert kinds(plan) == {("type=charge", "ran"): 1, ("type=adjustment", "ignored"): 2, ("type=fee", "ignored"): 1}
    assert lines(queue.rest(text + "charge,\n", "key=ref", *flags, status=1)) == [6]
    assert "in both" in queue.rest(text, "key=ref", *flags, "--ignore=type=Charge", status=2)


def test_a_fee_or_a_footer_proves_nothing_about_the_key_that_it_names(queue):
    plan = queue.rest("type,ref\nsale,paid\nfee,undone\n", "key=ref", "--ignore=type=fee")
    assert left(plan, "not as a success") == ["undone"]
    assert lines(queue.rest("ref,amount\npaid,1\nundone\n", "key=ref", rows=1, status=1)) == [3]
    assert totals(queue.rest("id,ref,amount\n1,paid,1\nTotal,7,1\n", "key=ref", "--ignore=id=total", rows=1)) == (
        1,
        2,
        0,
    )
    assert "has 2 rows" in queue.rest("id,ref,amount\n1,paid,1\n2,,1\n", "key=ref", rows=1, status=2)


def test_refunds_and_payouts_can_be_the_requests(queue):
    ran, _ = queue.hold("a", "POST /refunds"), queue.hold("b", "POST /refunds")
    plan = queue.rest(f"type,ref\nrefund,{ran}\n", "downstream_key=ref", "--operation=POST /refunds")
    assert totals(plan) == (1, 1, 0)
    assert totals(queue.rest("type,ref\nrefund,paid\n", "key=ref", "--ran=type=refund")) == (1, 2, 0)
    assert lines(queue.rest("type,ref\npayout,paid\npayout_pending,\n", "key=ref", status=1)) == [3]


@pytest.mark.parametrize("sent", [0, 1])
def test_an_export_does_not_free_another_routes_step_of_the_same_name(queue, sent):
    [listed] = queue.hold_mail("a", "POST /orders/1/pay")
    queue.hold_mail("b", "POST /orders/2/pay")
    other = queue.hold_mail("c", "POST /donate")
    text = f"ref\n{queue.call('get', listed, 'mail')['downstream_key']}\n"
    if sent:
        queue.box.run("resolve", "mail", listed, "--completed=body.json", "--evidence=e")
    plan = queue.rest(text, "downstream_key=ref", MAIL)
    assert (totals(plan), left(plan, "lists no request")) == ((1 - sent, 1, 1), other)
    freed = {row["operation"]: row["no_effect"] for row in plan["operations"]}
    assert freed == {"mail, step of POST /donate": 0, "mail, step of POST /orders/*/pay": 1}


def test_the_step_of_one_function_is_settled_by_order_number(queue):
    for order, function in [("1", "pay"), ("2", "renew"), ("3", "pay")]:
        queue.hold_mail(f"k{order}", function, labels={"order": order})
    assert totals(queue.rest("order\n1\n", "label.order=order", "--step=mail")) == (1, 1, 0)
    queue.apply()
    assert [row["step_of_key"].lstrip("'") for row in queue.export(MAIL)] == ["k2"]


def test_a_reference_with_a_prefix_or_a_suffix_frees_nothing(queue):
    queue.hold("74012")
    for reference in ("74012-1", "ORD-74012", "WC74012", "shop_2-74012a", "lost_2"):
        assert lines(queue.rest(f"ref\npaid\n{reference}\n", "key=ref", status=1)) == [3], reference
    plan = queue.rest("ref\npaid\n174012\nlostx\n", "key=ref", "--ignore=ref=174012,lostx")
    assert left(plan, "letters and digits") == ["74012", "lost"]


@pytest.mark.parametrize(
    "row",
    ["x,EREF+PAYOUT-2030-0018", "x,SVWZ+PAYOUT2030 0018KREF+1", "EREF+PAYOUT-20,30-0018", "x,Zahlung payout/2030/0018"],
)
def test_a_key_whose_letters_and_digits_are_in_a_row_is_not_freed(queue, row):
    queue.hold("payout-2030-0018")
    plan = queue.rest(f"ref,purpose,type\npaid\n{row},other\n", "key=ref", "--ignore=type=other")
    assert (totals(plan), left(plan, "letters and digits")) == ((1, 2, 1), ["payout-2030-0018"])
    assert "payout-2030-0018 stays held: line 3 has" in plan["notes"][0]


@pytest.mark.parametrize("match", ["key", "downstream_key", "label.order"])
def test_a_reference_that_the_bank_has_cut_is_not_freed_even_if_its_row_is_excluded(queue, match):
    def name(key, claim):
        return claim["downstream_key"] if match == "downstream_key" else key

    done, cut = (f"payout-2030-01-acme-trading-invoice-000{n}" for n in (1, 2))
    claim = queue.call("claim", done, request={}, labels={"order": done})
    queue.call("complete", done, fence=claim["fence"], outcome={"status": 201})
    reference = ("EREF+" + name(cut, {"downstream_key": queue.hold(cut, labels={"order": cut})})).upper()[:35]
    # The row of a finished request starts like the held key, and has its own record.
    text = f"ref,type\n{name(done, claim)},own\n"
    assert {"record": queue.name(cut), "verdict": "no_effect"} in queue.rest(text, f"{match}=ref")["verdicts"]
    text += f"{reference},other\n"
    assert totals(queue.rest(text, f"{match}=ref", status=None))[1] == 0
    assert left(queue.rest(text, f"{match}=ref", "--ignore=type=other"), "letters and digits") == [cut]


def test_a_downstream_key_of_another_operation_matches_its_record(queue):
    claim = queue.call("claim", "r-1", "refund", request={})
    queue.call("complete", "r-1", "refund", fence=claim["fence"], outcome={"status": 201})
    text = f"ref\n{queue.call('get', 'paid')['downstream_key']}\n{claim['downstream_key']}\n"
    assert totals(queue.rest(text, "downstream_key=ref", "--operation=pay")) == (1, 2, 0)


@pytest.mark.parametrize(("good", "bad"), [("2", "-2"), ("-2", "2"), ("2", "\u22122"), ("1.5", "15"), ("+", "-")])
def test_signs_and_punctuation_count_in_a_status(queue, good, bad):
    plan = queue.rest(f"ref,status\npaid,{good}\nundone,{bad}\n", "key=ref", f"--ran=status={good}")
    assert (totals(plan), left(plan, "not as a success")) == ((1, 1, 1), ["undone"])


def test_the_dry_run_shows_the_columns_that_the_user_has_said_nothing_about(queue):
    text = "ref,stav,poznámka\npaid,zaplaceno,\nundone,zaplaceno,vráceno\n"
    assert "add --ran COLUMN=VALUE" in queue.rest(text, "key=ref", ran=(), status=2)
    assert "Column `poznámka` has `` (1), `vráceno` (1)" in queue.rest(text, "key=ref", "--ran=stav=zaplaceno")["notes"]
    plan = queue.rest(text, "key=ref", "--ran=stav=zaplaceno", '--ran=poznámka=""')
    assert (totals(plan), left(plan, "not as a success")) == ((1, 1, 1), ["undone"])
