package main

import (
	"strings"
	"testing"
)

func TestRetryGetsTheFirstOrder(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	f.store.LoseAnswer()
	first := f.order(token, "k", 1)
	equal(t, first.status, 201)
	equal(t, f.order(token, "k", 1), first)
	equal(t, f.order(token, "k", 2).status, 422)
	equal(t, f.effects(), [3]int{1, 1, 1})
}

func TestReplayNeedsTheSameUser(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	first := f.order(token, "k", 1)
	f.send("DELETE", "/session", token, "", "")
	equal(t, f.order(token, "k", 1).status, 401)
	equal(t, f.order(f.token("b"), "k", 1), response{201, `{"order":2,"charge":"ch_2"}`})
	equal(t, f.order(f.token("a"), "k", 1), first)
}

func TestCorrectedOrderKeepsItsKey(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	equal(t, f.order(token, "k", 0).status, 400)
	equal(t, f.order(token, "k", 1).status, 201)
}

func isDeclined(t *testing.T, got response, why string) {
	t.Helper()
	equal(t, got.status, 422)
	equal(t, strings.Contains(got.body, `"data":"`+why+`"`), true)
}

func TestDeclinedCardCancelsTheOrder(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	for range 2 {
		isDeclined(t, f.send("POST", "/orders", token, "k", `{"product": "book", "quantity": 2, "card": "declined"}`), "card_declined")
	}
	equal(t, f.effects(), [3]int{1, 0, 0})
	equal(t, f.count("orders WHERE cancelled"), 1)
	equal(t, f.count("products WHERE stock = 1000"), 1)
}

func TestOutOfStock(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	for range 2 {
		isDeclined(t, f.order(token, "k", 1001), "out_of_stock")
	}
	equal(t, f.effects(), [3]int{})
}

func TestCrashAfterTheCommit(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	f.store.CrashAfterEffect()
	equal(t, f.order(token, "k", 1).status, 503)
	equal(t, f.effects(), [3]int{1, 0, 0})
	equal(t, f.order(token, "k", 1).status, 201)
	equal(t, f.effects(), [3]int{1, 1, 1})
}

func TestNoOrderWhileTheStoreIsDown(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	up := f.store.Down()
	equal(t, f.order(token, "k", 1).status, 503)
	equal(t, f.effects(), [3]int{})
	up()
	equal(t, f.order(token, "k", 1).status, 201)
}

func TestAbandonedCheckoutIsFinished(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	f.store.CrashAfterEffect()
	equal(t, f.order(token, "k", 1).status, 503)
	eventually(t, "a pass to finish it", func() bool { return must(f.client.FinishDue(t.Context())) == 1 })
	equal(t, f.effects(), [3]int{1, 1, 1})
	equal(t, f.order(token, "k", 1), response{201, `{"order":1,"charge":"ch_1"}`})
}
