package receipt

// Classifies SQL by the rules of conformance/receipts.

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// These match comments and quoted text. Of a dollar quote they match only the opening tag.
	standardText = regexp.MustCompile(`(?s)--[^\n]*|/\*.*?\*/|\b[eE]'(\\.|''|[^'\\])*'|'[^']*'|"[^"]*"|\B\$([\pL_][\pL\w]*)?\$|` + "`[^`]*`")
	mysqlText    = regexp.MustCompile(`(?s)--\n|(--\s|#)[^\n]*|/\*M?!|/\*.*?\*/|'(\\.|[^'\\])*'|"(\\.|[^"\\])*"|` + "`[^`]*`")

	harmlessStart = regexp.MustCompile(`^[^a-z]*($|(select|with|values|table|show|explain|describe|desc|analyze|vacuum|pragma|use|` +
		`set|reset|discard|begin|start|commit|end|rollback|abort|savepoint|release|lock|unlock|declare|fetch|move|close|prepare|` +
		`deallocate|listen|unlisten|notify)($|[^a-z]))`)
	// These are the statements of MySQL that cannot commit, and the kinds of SET that can.
	plainStart    = regexp.MustCompile(`^[^a-z]*($|(select|with|values|table|insert|replace|update|delete|do|show|explain|describe|desc|set|savepoint|release|rollback)\b)`)
	committingSet = regexp.MustCompile(`(?s)^[^a-z]*set\b(\s*(password|default|statement)\b|.*(autocommit|\?\s*:?=))`)
	innerWrite    = regexp.MustCompile(
		`(?s)\binto\s+[^@\s]|[()]\s*(update|delete)\s|^\s*(explain|analyze|set\s+statement)\b.*\b(insert|update|delete|execute)\b`)
)

// statements splits SQL into statements in lower case, without comments, and with "?" for quoted text.
func statements(query string, isMySQL bool) []string {
	text, code := standardText, strings.Builder{}
	if isMySQL {
		text = mysqlText
	}
	for at := text.FindStringIndex(query); at != nil; at = text.FindStringIndex(query) {
		match := query[at[0]:at[1]]
		if code.WriteString(query[:at[0]] + " "); !strings.Contains("-/#", match[:1]) {
			code.WriteString("? ")
		}
		if query = query[at[1]:]; match[0] == '$' && strings.Contains(query, match) {
			_, query, _ = strings.Cut(query, match)
		}
	}
	return strings.Split(strings.ToLower(code.String()+query), ";")
}

// Writes reports whether SQL may change the database, other than through a function.
func Writes(query string, isMySQL bool) bool {
	return slices.ContainsFunc(statements(query, isMySQL), func(statement string) bool {
		return !harmlessStart.MatchString(statement) || innerWrite.MatchString(statement)
	})
}

// mayCommitOnMySQL reports whether SQL may commit, as COMMIT, BEGIN, DDL and CALL can even with autocommit off.
func mayCommitOnMySQL(query string) bool {
	return slices.ContainsFunc(statements(query, true), func(statement string) bool {
		return !plainStart.MatchString(statement) || committingSet.MatchString(statement)
	})
}

// rollsBack finds a rollback after a comment or another statement. Unlike a commit, it would leave no receipt.
func rollsBack(query string, isMySQL bool) bool {
	mentions := func(text string) bool { return strings.Contains(text, "rollback") || strings.Contains(text, "abort") }
	return mentions(strings.ToLower(query)) && slices.ContainsFunc(statements(query, isMySQL), func(statement string) bool {
		return mentions(statement) && endsTransaction.MatchString(statement)
	})
}
