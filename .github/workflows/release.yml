name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash # with pipefail

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: Check that the tag names the version
        run: diff <(echo "${GITHUB_REF_NAME#v}") <(python -c 'import kavka; print(kavka.__version__)')
      - run: python -m pip install build
      - run: python -m build
      - run: bash .github/check-package dist/*.whl
      - run: bash .github/check-package dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: dist/

  image:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: echo "IMAGE=${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      - run: docker build --file Containerfile --tag "$IMAGE" .
      - run: sudo apt-get update && sudo apt-get install -y kcat
      - name: Produce and consume from outside the container
        timeout-minutes: 3
        run: |
          docker run --detach --name kavka --publish 9092:9092 "$IMAGE"
          until docker exec kavka kavka-health; do sleep 1; done
          echo hello | kcat -b 127.0.0.1:9092 -P -t greetings
          kcat -b 127.0.0.1:9092 -C -t greetings -e | grep -x hello
      - if: failure()
        run: docker logs kavka
      - run: docker save "$IMAGE" | gzip >"kavka-${GITHUB_REF_NAME#v}-image-amd64.tar.gz"
      - uses: actions/upload-artifact@v6
        with:
          name: image
          path: kavka-*-image-amd64.tar.gz

  upgrade:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # for the tests of the previous release
      - run: bash .ci/run --long --part=upgrade

  release:
    needs: [packages, image, upgrade]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Kavka ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($changelog)."
