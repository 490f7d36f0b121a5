name: Toolchains
description: Installs what .ci/install expects, in the container rust:1.100-bookworm.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache-dependency-path: "**/go.sum"
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - name: Install the other toolchains
      shell: bash
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add rustfmt clippy
        curl --fail --silent --show-error https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz |
          tar --extract --gzip --directory /opt
        echo /opt/apache-maven-3.10.3/bin >>"$GITHUB_PATH"
