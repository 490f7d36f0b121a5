# Attaches the server's packages for Linux on x86-64 to the release of each version's tag.
name: Release

on:
  push:
    # The tags of the Go modules start with their folders, so they don't match.
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions: {}

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    permissions:
      contents: read
    # The binary needs the glibc of the system that builds it, or a later one.
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - name: Check that the tag names this version
        run: |
          version=$(scripts/version.py)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "$GITHUB_REF_NAME is on a commit of version $version" >&2
            exit 1
          fi
      - name: Install what the profile-guided build needs
        run: |
          rustup component add llvm-tools
          apt-get update --quiet
          apt-get install --quiet --yes --no-install-recommends nginx-light
      - run: scripts/package
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # Only this job may write, and it runs no code of the repository or of its dependencies.
  attach:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: packages
      - name: Attach the packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          if gh release view "$GITHUB_REF_NAME" >/dev/null; then
            gh release upload "$GITHUB_REF_NAME" packages/* --clobber
          else
            gh release create "$GITHUB_REF_NAME" packages/* --verify-tag \
              --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
          fi
