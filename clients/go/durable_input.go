package semel

// The input of a durable function as stored data. See FORMAT.md.

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const inputScheme = 6

// keepInput refuses an input that would not come back from its JSON.
func keepInput[In any](input In) (kept string, digest fingerprint.Fingerprint, err error) {
	text, err := jsonvalue.Marshal(&input)
	if len(text) > contract.LimitKeptRequestBytes {
		const format = "the input takes %d bytes as JSON, and the limit is %d; pass an id in place of the data"
		message := fmt.Sprintf(format, len(text), contract.LimitKeptRequestBytes)
		return "", digest, &Error{Code: CodeInvalidArgument, Message: message, problem: contract.ProblemCallTooLarge.New()}
	}
	if err == nil {
		err = jsonvalue.CheckWhole(&input)
	}
	if err == nil {
		given := input
		input, digest, err = restoreInput[In](text)
		err = cmp.Or(err, jsonvalue.Erased(given, input))
	}
	if err == nil {
		err = checkEncodesAs(&input, text)
	}
	if err != nil {
		problem := &contract.Problem{ProblemText: contract.ProblemCallFailed, NeedsOperator: true}
		if errors.Is(err, jsonvalue.ErrNotUTF8) {
			problem = contract.CallProblem("invalid_argument", "", 0)
		}
		message := "cannot store the input; pass ids and plain data: " + err.Error()
		return "", digest, &Error{Code: CodeInvalidArgument, Message: message, problem: problem}
	}
	return string(text), digest, nil
}

func checkEncodesAs(value any, text []byte) error {
	again, err := jsonvalue.Marshal(value)
	if err != nil || isSameJSON(text, again) {
		return err
	}
	what := "it"
	var before, after map[string]json.RawMessage
	if json.Unmarshal(text, &before) == nil && json.Unmarshal(again, &after) == nil {
		for name, member := range before {
			if !isSameJSON(member, after[name]) {
				what = fmt.Sprintf("its member %q", name)
				break
			}
		}
	}
	return fmt.Errorf(`%s changes on its way through JSON, as a large integer in an "any" does`, what)
}

func isSameJSON(a, b []byte) bool {
	first, firstErr := fingerprint.JSON(a)
	second, secondErr := fingerprint.JSON(b)
	return cmp.Or(firstErr, secondErr) == nil && first == second
}

// restoreInput also fingerprints what it has decoded, so the digest shows whether the type has dropped a value.
func restoreInput[In any](text []byte) (input In, digest fingerprint.Fingerprint, err error) {
	if err = jsonvalue.Decode(text, nil, &input); err == nil {
		text, err = jsonvalue.Marshal(&input)
	}
	if err != nil {
		return input, digest, err
	}
	if filled := jsonvalue.WithoutZeroFields(&input, text); filled != nil {
		text = filled
	}
	body, err := fingerprint.JSON(text)
	return input, fingerprint.Fingerprint{Scheme: inputScheme, Digest: body.Digest}, err
}
