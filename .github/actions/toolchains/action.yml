name: Toolchains
description: Installs what .ci/install expects, in the container rust:1.100-bookworm.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v7
      with:
        go-version: "1.27"
        cache-dependency-path: "**/go.sum"
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    # actions/setup-python would give the runner's Python, which needs a later glibc than the container has.
    - uses: mamba-org/setup-micromamba@v3
      id: conda
      with:
        init-shell: none
        environment-name: python
        create-args: python=3.15
    - name: Install the other toolchains
      shell: bash
      env:
        PYTHON_PREFIX: ${{ steps.conda.outputs.environment-path }}
      run: |
        ln --symbolic "$PYTHON_PREFIX/bin/python3" /usr/local/bin/python3
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add rustfmt clippy
        curl --fail --silent --show-error https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz |
          tar --extract --gzip --directory /opt
        echo /opt/apache-maven-3.10.3/bin >>"$GITHUB_PATH"
