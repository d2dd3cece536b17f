# Builds, tests and drafts a release from a tag. `.github/release-step` has the logic, and CONTRIBUTING.md the settings.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # Programs from Debian 12 run on the newer systems, too. nanobot is built in a root folder of each system.
    container:
      image: rust:1.100-bookworm
      options: --privileged
      volumes:
        - /usr/share/keyrings/ubuntu-archive-keyring.gpg:/usr/share/keyrings/ubuntu-archive-keyring.gpg:ro
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .github/release-step build "$GITHUB_REF_NAME" target/releases
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ matrix.runner }}
          path: target/releases/v*
          compression-level: 0
          if-no-files-found: error

  test:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        system: [debian-12, debian-13, ubuntu-24.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release-${{ matrix.runner }}
          path: target/releases
      - run: sudo .github/release-step test "$GITHUB_REF_NAME" target/releases ${{ matrix.system }}

  # Only this job has the key, and it runs none of the code that the builds have fetched.
  draft:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          merge-multiple: true
          path: target/releases
      - run: .github/release-step draft "$GITHUB_REF_NAME" target/releases
        env:
          GH_TOKEN: ${{ github.token }}
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
