# Builds the archives, the image and the chart. A tag such as v0.3.0 also publishes the image and
# drafts a release, whereas a manual run on a branch publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  build:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: docker build --file server/deploy/Dockerfile --tag basalt .
      - name: Check the version
        if: github.ref_type == 'tag'
        run: test "$(docker run --rm basalt version)" = "basalt ${GITHUB_REF_NAME#v}"
      - name: Run a cluster of the image
        env:
          COMPOSE_FILE: server/deploy/compose.yaml
        run: |
          docker compose up --detach --wait --wait-timeout 120 db1 db2 db3
          docker compose exec -T db1 basalt admin admin.sock -c "CREATE TABLE t AS SELECT 1 AS id"
          docker compose exec -T db2 basalt admin admin.sock -c "SELECT id FROM t"
          docker compose cp db1:/usr/local/bin/basalt "$RUNNER_TEMP/basalt"
          docker compose down --volumes
      # These programs need only the C library of Debian 12, not the runner's newer one.
      - run: |
          docker build --file server/deploy/Dockerfile --target simulator --output "$RUNNER_TEMP" .
          server/deploy/release.sh --binary "$RUNNER_TEMP/basalt" \
              --simulator "$RUNNER_TEMP/basalt-sim" --output dist/archives
      - run: docker save --output dist/image-${{ matrix.arch }}.tar basalt
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist

  publish:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Push the image
        run: |
          image=${IMAGE,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "dist/image-$arch.tar"
            docker tag basalt "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Package the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          sed -i "s|^  repository: .*|  repository: ${IMAGE,,}|" server/deploy/helm/values.yaml
          helm package server/deploy/helm --version "$version" --app-version "$version" \
              --destination dist/archives
      - name: Add the installer
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          sed -e "s|^url=$|url=$url|" -e "s|^version=$|version=${GITHUB_REF_NAME#v}|" \
              server/deploy/install.sh > dist/archives/install.sh
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." dist/archives/*
