"""All code that inspects or patches other code. README.md has the reason and the tested versions of each part."""
