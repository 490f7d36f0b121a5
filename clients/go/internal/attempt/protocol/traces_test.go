package protocol

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func TestSharedTracesAreReplayed(t *testing.T) {
	files, _ := filepath.Glob("../../../../../conformance/traces/*.txt")
	if len(files) == 0 {
		t.Fatal("found no traces")
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, trace := range strings.Split(string(text), "## ")[1:] {
			lines := strings.Split(strings.TrimSpace(trace), "\n")
			t.Run(filepath.Base(file)+"/"+lines[0], func(t *testing.T) { replay(t, strings.Fields(lines[1]), lines[2:]) })
		}
	}
}

func replay(t *testing.T, words, lines []string) {
	has := func(word string) bool { return slices.Contains(words, word) }
	grant := Grant{HasResult: has("has_result"), Settles: has("settles"), Patience: 15_000}
	grant.IsPlain, grant.IsStaged = has("is_plain"), has("is_staged")
	grant.MayLackSteps, grant.TakesReads, grant.TakesReached = has("may_lack_steps"), has("takes_reads"), has("takes_reached")
	lists := map[string]*[]string{"order": &grant.Order, "earlier": &grant.Earlier, "results": &grant.Results, "open_reads": &grant.OpenReads}
	for _, word := range words {
		if name, steps, _ := strings.Cut(word, "="); lists[name] != nil && steps != "" {
			*lists[name] = strings.Split(steps, ",")
		}
		links, _ := strconv.Atoi(strings.TrimPrefix(word, "links="))
		for i := range links {
			grant.Links = append(grant.Links, "l"+strconv.Itoa(i))
		}
	}
	a := New(grant)
	for _, line := range lines {
		event, want, _ := strings.Cut(line, " -> ")
		words = append(strings.Fields(event), "", "", "")
		number := func(i int) Millis { n, _ := strconv.ParseInt(words[i], 10, 64); return n }
		now, id, how := number(0), words[2], words[3]
		if isTick := words[1] == "tick"; isTick && now != max(a.WakeAt, a.now) || !isTick && now >= a.WakeAt {
			t.Fatalf("%s: it wakes at %d", event, a.WakeAt)
		}
		if answer, isQuestion := map[string]bool{
			"live": a.IsLive(id, now), "link": a.TakesLink(id, how), "tried": MayTryAgain(int(number(2))),
			"next": a.TakesItem(id, now), "room": a.HasRoom(int(number(2))),
		}[words[1]]; isQuestion {
			if want != map[bool]string{true: "yes", false: "no"}[answer] {
				t.Fatalf("%s: want %s", event, want)
			}
			continue
		}
		var got []string
		for _, action := range a.Handle(now, map[string]func(){
			"start":     func() { a.Start(number(2), number(3)) },
			"begin":     func() { a.Begin(id, Kind(how), has("optional"), Place{has("beside"), has("enclosed")}) },
			"added":     func() { a.Added(id, has("in_map")) },
			"ended":     func() { a.Ended(id, Ending(how), !has("large")) },
			"checked":   func() { a.Checked(id, Finding(how), has("settled"), has("may_send")) },
			"answered":  func() { a.Answered(id, Answer(how), number(4)) },
			"renewed":   func() { a.Renewed(id, Answer(how), number(4), number(5)) },
			"abandoned": func() { a.Abandoned(id) },
			"cancelled": func() { a.Cancelled(id) },
			"returned":  func() { a.Returned(Ending(id)) },
			"slept":     func() { a.Slept(number(2)) },
			"enter":     func() { a.Enter(id == "begin") },
			"report":    func() { a.Report(Ending(id)) },
			"acted":     a.Acted, "failed": a.Failed, "settled": a.Settled, "hand_over": a.HandOver, "tick": a.Tick,
		}[words[1]]) {
			got = append(got, textOf(action))
		}
		if text := strings.Join(got, "; "); text != want {
			t.Fatalf("%s: got %q, want %q", event, text, want)
		}
	}
}

func textOf(a Action) string {
	words := []string{string(a.Do), a.Step, a.What, "after=" + a.After, "reads=" + strings.Join(a.Reads, ","), "ending=" + a.Ending}
	words = append(words, "reached="+strings.Join(a.Reached, ","))
	return strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" || strings.HasSuffix(word, "=") }), " ")
}
