name: Toolchains
description: Installs what .ci/install expects, in the container rust:1.95-bookworm.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        cache-dependency-path: "**/go.sum"
    - uses: actions/setup-node@v6
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - name: Install the other toolchains
      shell: bash
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add rustfmt clippy
        apt-get update --quiet
        apt-get install --quiet --yes --no-install-recommends maven openjdk-17-jdk-headless python3-dev python3-venv
