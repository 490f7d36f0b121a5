package contract

// An error as an HTML page, for a person who has submitted a form.

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

func (h Headers) isBrowserForm() bool {
	isForm := slices.Contains([]string{"application/x-www-form-urlencoded", "multipart/form-data"}, h.mediaType())
	return isForm && strings.Contains(h.joined("accept"), "text/html")
}

func (h Headers) wantsPage() bool {
	isAccepted := func(word string) bool { return strings.Contains(h.joined("accept"), word) }
	return h.isBrowserForm() && !slices.ContainsFunc(PageUnlessAccepted, isAccepted)
}

func page(code, detail string, retryable bool, effect string) []byte {
	advice := PageRefused
	switch {
	case retryable:
		advice = PageRetry
	case code == "declined":
		advice = PageDeclined
	case effect == "unknown", code == ProblemReused.Code:
		advice = PageSent
	}
	text := strings.NewReplacer("&", "&amp;", "<", "&lt;").Replace(code + ": " + detail)
	return []byte(strings.NewReplacer("{advice}", advice, "{detail}", text).Replace(PageHtml))
}

// ForRequest turns the response of a [CallAnswer] into a page, if the request is a browser's form.
func (r Response) ForRequest(request Headers) Response {
	var problem struct {
		Title, Code, Detail, Effect string
		Retryable                   bool
		Data                        json.RawMessage
	}
	if !request.wantsPage() || json.Unmarshal(r.Body, &problem) != nil {
		return r
	}
	if problem.Code == "declined" {
		problem.Detail = reasonShown(problem.Data, problem.Title)
	}
	headers := maps.Clone(r.Headers)
	headers["content-type"] = PageType
	return Response{r.Status, headers, page(problem.Code, problem.Detail, problem.Retryable, problem.Effect)}
}

// reasonShown returns a refusal's data as a person reads it: without the escapes that Go's JSON has for markup.
func reasonShown(data json.RawMessage, otherwise string) string {
	var value any
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil || value == nil {
		return otherwise
	}
	if sentence, ok := value.(string); ok {
		return sentence
	}
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // It has just been decoded.
	return strings.TrimSpace(text.String())
}
