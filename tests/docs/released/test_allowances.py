"""What the check of the last release's manual accepts, and what it doesn't."""

import pytest
from manual import RELEASE, listed_breaks
from sessions import Session

CHANGELOG = f"""
## Next
### Breaks
#### Operators
- **A flag is renamed.** More

#### Go
- **Routes have no steps.** More
  *Step:* **Not a title**

### Other changes
- **Not a break**

## {RELEASE}
### Breaks
- **An earlier break**
"""


def test_an_entry_names_its_row_and_one_example():
    [listed] = listed_breaks('["Routes have no steps"]\n"clients/go/README.md:10" = "removed"', CHANGELOG)
    assert (listed.row, listed.page, listed.step) == ("Routes have no steps", "clients/go/README.md", "removed")


@pytest.mark.parametrize(
    ("row", "entry", "error"),
    [
        ("Not a break", '"clients/go/README.md:10" = "removed"', "has no break"),
        ("Not a title", '"clients/go/README.md:10" = "removed"', "has no break"),
        ("An earlier break", '"clients/go/README.md:10" = "removed"', "has no break"),
        ("Routes have no steps", '"clients/go/README.md" = "removed"', "name one example"),
        ("Routes have no steps", '"examples/orders.rs" = "removed"', "give its replacements"),
    ],
)
def test_any_other_entry_is_refused(row, entry, error):
    with pytest.raises(AssertionError, match=error):
        listed_breaks(f'["{row}"]\n{entry}', CHANGELOG)


@pytest.mark.parametrize(
    ("command", "shown", "accepted", "refused"),
    [
        ("semel get a b", "state  completed", "state  completed\nnew  field", "state  expired"),
        ("semel claim a b", "semel: forbidden: ask for a token", "semel: forbidden: no", "semel: unavailable: no"),
        ("semel certs", "wrote 12 certificates to certs", "Created: 12 files.", "wrote 11 certificates to certs"),
        ("curl url", '{"code":"a","detail":"b"}', '{"code":"a","detail":"c","d":1}', '{"code":"c","detail":"b"}'),
        ("cat mails", "sent", "sent", "sent\nsent"),
        ("semel run a b -- job", "it has sent a mail", "it has sent a mail", "it has sent no mail"),
    ],
)
def test_only_wording_and_further_fields_may_differ(command, shown, accepted, refused):
    session = Session.__new__(Session)
    session.positions = {}
    session.compare(command, shown.splitlines(), accepted.splitlines())
    with pytest.raises(AssertionError, match="the page says"):
        session.compare(command, shown.splitlines(), refused.splitlines())
