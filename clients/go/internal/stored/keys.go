// Package stored derives the names and fingerprints that records of earlier releases have, and the keys that no release may
// derive in another way. A change here would run stored keys again, so new code only calls it. FORMAT.md has the formats.
package stored

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"uuid"
)

// StepSuffix follows the downstream key of a call or a request in a step's key.
func StepSuffix(ids []string) string {
	if len(ids) == 0 {
		return ""
	}
	digest := sha256.New()
	for _, id := range ids {
		fmt.Fprintf(digest, "%d:%s", len(id), id)
	}
	return fmt.Sprintf("/%x", digest.Sum(nil))
}

// MessageKey returns an id as it is if the store accepts it as a key, and otherwise its digest.
func MessageKey(id string) string {
	if len(id) <= maxKeyBytes && !strings.ContainsFunc(id, unprintable) {
		return id
	}
	return fmt.Sprintf("sha256-%x", sha256.Sum256([]byte(id)))
}

// DownstreamUUID derives the key that a provider gets as a UUID.
func DownstreamUUID(key, step string) string {
	if step != "" {
		key += "/" + step
	}
	digest := sha256.Sum256([]byte(key))
	digest[6], digest[8] = digest[6]&0x0f|0x40, digest[8]&0x3f|0x80 // version 4
	return uuid.UUID(digest[:16]).String()
}
