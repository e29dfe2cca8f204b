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
  tests:
    uses: ./.github/workflows/test.yml

  explore:
    uses: ./.github/workflows/explore.yml

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Check that the tag names the version
        run: diff <(echo "${GITHUB_REF_NAME#v}") <(python -c 'import kavka; print(kavka.__version__)')
      - name: Make the README's pictures and links absolute, for PyPI's page
        run: |
          base="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          sed -Ei "s,(!\[[^]]*\]\()([^):]+\)),\1$base/raw/$GITHUB_REF_NAME/\2,g" README.md
          sed -Ei "s,(\]\()([^):#][^):]*\)),\1$base/blob/$GITHUB_REF_NAME/\2,g" README.md
      - run: python -m pip install build
      - run: python -m build
      - run: bash .github/check-package dist/*.whl
      - run: bash .github/check-package dist/*.tar.gz
      - name: Run the unit tests of the unpacked sdist
        run: |
          tar -xf dist/*.tar.gz -C "$RUNNER_TEMP"
          bash "$RUNNER_TEMP"/kavka-*/tests/run --quick
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist/

  junit:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - run: mvn --batch-mode --file junit package -DskipTests
      - uses: actions/upload-artifact@v7
        with:
          name: junit # not among the packages, which go to PyPI
          path: junit/target/kavka-junit-*.jar
          if-no-files-found: error

  image:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: echo "IMAGE=${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      - name: Build the image
        run: |
          docker build --file Containerfile --tag "$IMAGE" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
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
      - run: docker save "$IMAGE" | gzip >"kavka-${GITHUB_REF_NAME#v}-image-${{ matrix.architecture }}.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.architecture }}
          path: kavka-*-image-*.tar.gz

  long:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # The last three include the kills and power losses of real processes.
        part: [models, simulator, interruptions, blackouts, retention, upgrade, cluster, console, other]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests unpack the previous release
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - run: chmod o+x "$HOME" # root in a user namespace has no rights to the runner's files
      # Without root, the tests that need namespaces or mounts would be skipped.
      - run: sudo env "PATH=$PATH" bash .ci/run --long --part=${{ matrix.part }}

  release:
    needs: [tests, explore, long, packages, junit, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Kavka ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($changelog)."

  # These two jobs publish the tested artifacts. docs/dev/contributing.md says how to switch them on.
  publish-image:
    if: vars.PUBLISH_IMAGE == 'true'
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
      - env:
          TOKEN: ${{ github.token }}
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push both architectures under one name
        run: |
          version="${GITHUB_REF_NAME#v}"
          name="${GITHUB_REPOSITORY,,}"
          target="ghcr.io/$name"
          images=()
          for architecture in amd64 arm64; do
            image="$target:$version-$architecture"
            docker load --input "kavka-$version-image-$architecture.tar.gz"
            docker tag "$name:$version" "$image"
            docker push "$image"
            images+=("$image")
          done
          tags=(--tag "$target:$version")
          if [[ $version =~ ^[0-9.]+$ ]]; then # not a pre-release
            tags+=(--tag "$target:latest")
          fi
          docker buildx imagetools create "${tags[@]}" "${images[@]}"

  publish-packages:
    if: vars.PUBLISH_PYPI == 'true'
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # for trusted publishing
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
