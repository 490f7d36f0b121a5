package main

import "testing"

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

func TestOutOfStock(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	for range 2 {
		equal(t, f.order(token, "k", 1001), response{409, `{"error":"out of stock"}`})
	}
	equal(t, f.effects(), [3]int{})
}

func TestCrashAfterTheCommit(t *testing.T) {
	f := newFixture(t)
	token := f.token("a")
	f.store.CrashAfterEffect()
	equal(t, f.order(token, "k", 1).status, 500)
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
	equal(t, f.order(token, "k", 1).status, 500)
	equal(t, must(f.finishAbandoned(t.Context())), 1)
	equal(t, f.effects(), [3]int{1, 1, 1})
	equal(t, f.order(token, "k", 1), response{201, `{"order":1,"charge":"ch_1"}`})
}
