package contract

import (
	"slices"
	"strings"
)

// What the name of a header or query parameter says about its value.

var wordSeparators = strings.NewReplacer("-", "", "_", "")

func squeeze(name string) string { return wordSeparators.Replace(lower(name)) }

func hasWord(name string, words []string) bool {
	name = squeeze(name)
	return slices.ContainsFunc(words, func(word string) bool { return strings.Contains(name, word) })
}

// IsCredential reports whether it identifies the caller, by the words of scheme 2.
func IsCredential(name string) bool {
	return hasWord(name, Scheme2CredentialWords) && !hasWord(name, Scheme2CredentialExceptions)
}

// isAddedCredential reports whether a header is one of the default credential_headers.
func isAddedCredential(name string) bool {
	name = squeeze(name)
	if slices.ContainsFunc(AddedCredentialEndings, func(end string) bool { return strings.HasSuffix(name, end) }) {
		return !hasWord(name, AddedCredentialExceptions)
	}
	return hasWord(name, AddedCredentialWords) && !hasWord(name, Scheme2CredentialExceptions)
}

func isSecret(name string) bool {
	return hasWord(name, SecretWords) || slices.Contains(SecretNames, squeeze(name))
}

// isRotating reports whether a webhook's credential header may change before a redelivery.
func isRotating(name string) bool { return isSecret(name) || hasWord(name, WebhookRotatingWords) }

// isVolatile reports whether a webhook's query parameter may change before a redelivery.
func isVolatile(name string) bool {
	return isSecret(name) || hasWord(name, WebhookVolatileWords) || slices.Contains(WebhookVolatileNames, squeeze(name))
}

func isRecordable(name string) bool {
	return !slices.Contains(ReplayNever, name) && !strings.HasPrefix(name, HeaderOwnPrefix)
}
