package stored

import (
	"strings"
	"testing"
	"unicode"
)

// The name is that of a build with Unicode 15. If a later Go changes it, add its new capitals to lower.
func TestOperationDoesNotFollowUnicode(t *testing.T) {
	var path strings.Builder
	for r := rune(0x80); r <= unicode.MaxRune; r++ {
		path.WriteRune(r)
	}
	if got := operation("POST", path.String()); got != "POST /~924a6d46ee9b84fb4a3586ebf240242c" {
		t.Error(got)
	}
}
