"""What `scripts/reword` does. It treats a test's quote of a message as an inline snapshot.

`literals` reads the strings of a file, `pairing` finds each message's new wording, `matching` finds the quotes of the
old one, `quotes` picks the message that each means, `requoting` chooses its new text, and `editing` decides whether
that is safe. `layout` says which files are what. `headings` updates links, and
`snapshots` runs the generators.
"""
