name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# No job that builds an artifact uses a cache.
jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  dist:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.95.0-bookworm
      # Building images and running the artifacts need namespaces.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The version names the last commit that changed the sources.
          fetch-depth: 0
      - name: Check that the tag names this version
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -Fx "appVersion: ${GITHUB_REF_NAME#v}" ops/helm/causeway/Chart.yaml
      - uses: ./.github/actions/setup
        with:
          packages: all
      - run: IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" make release-check STAGES="arm64 windows dist"
        shell: bash
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: target/artifacts
          if-no-files-found: error

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The version names the last commit that changed the sources.
          fetch-depth: 0
      - run: ops/package/cli aarch64-apple-darwin macos-arm64 target/artifacts
      - run: ops/package/cli x86_64-apple-darwin macos-amd64 target/artifacts
      - run: target/aarch64-apple-darwin/dist/causeway version
      - uses: actions/upload-artifact@v7
        with:
          name: macos
          path: target/artifacts
          if-no-files-found: error

  publish:
    needs: [ci, dist, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: artifacts
          merge-multiple: true
      - name: Add the checksums for macOS
        working-directory: artifacts
        run: sha256sum causeway-cli_macos-* >>SHA256SUMS
      - name: Push the image and the chart
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          ops/package/push artifacts "ghcr.io/${GITHUB_REPOSITORY,,}"
      - name: Create the release
        run: |
          awk '/^## / { releases++; next } releases == 1' CHANGELOG.md |
            sed -E "s|\]\(([^):]+)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Causeway ${GITHUB_REF_NAME#v}" --notes-file notes.md artifacts/*
