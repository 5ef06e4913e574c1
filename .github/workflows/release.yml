# Publishes a release for a tag such as v0.4.0. docs/releasing.md names the secret and the variable.
name: release

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    strategy:
      matrix:
        include:
          - {arch: amd64, target: x86_64-unknown-linux-gnu}
          - {arch: arm64, target: aarch64-unknown-linux-gnu}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --target ${{ matrix.target }}
          rustup default 1.100
      - name: Build the packages
        run: sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" deploy/package.sh --arch ${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/package/

  # The key is only in this job, which runs no code of a dependency.
  publish:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: packages
          merge-multiple: true
      - name: Sign the release
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
          URL: ${{ vars.RELEASE_URL || format('{0}/{1}/releases/latest/download', github.server_url, github.repository) }}
        run: |
          sudo apt-get install -y apt-utils
          gpg --batch --import <<<"$KEY"
          fingerprint=$(gpg --list-secret-keys --with-colons | awk -F: '$1 == "fpr" { print $10; exit }')
          deploy/release.sh --key "$fingerprint" --url "$URL" --packages packages --out files
      - name: Publish it
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "Godwit ${GITHUB_REF_NAME#v}" --notes 'CHANGELOG.md has the changes.' files/*
