name: Set up
description: Installs the tools of `.ci/packages` in a Debian container.
inputs:
  packages:
    description: The argument of `.ci/packages`.
    default: ""
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      env:
        PACKAGES: ${{ inputs.packages }}
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        .ci/packages "$PACKAGES"
