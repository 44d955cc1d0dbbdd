name: release

# A tag such as v0.1.0 publishes that version. A manual run builds everything and publishes nothing.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.version.outputs.version }}
      registry: ${{ steps.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
      - id: version
        name: The tag, the operator and the chart have the workspace's version
        env:
          REGISTRY: ${{ vars.REGISTRY }}
        run: |
          crate() { sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p' "$1"; }
          version=$(crate Cargo.toml)
          check() {
            [ "$2" = "$version" ] || { echo "::error::$1 is '$2', not $version"; exit 1; }
          }
          check "The operator's version" "$(crate deploy/operator/Cargo.toml)"
          check "The chart's version" "$(yq .version deploy/helm/sprawl/Chart.yaml)"
          check "The chart's appVersion" "$(yq .appVersion deploy/helm/sprawl/Chart.yaml)"
          if [ "$GITHUB_EVENT_NAME" = push ]; then
            check 'The tag' "${GITHUB_REF_NAME#v}"
            : "${REGISTRY:?set the repository variable REGISTRY to HOST/NAMESPACE}"
          fi
          echo "version=$version" >>"$GITHUB_OUTPUT"
          echo "registry=${REGISTRY:-localhost}" >>"$GITHUB_OUTPUT"

  packages:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binaries run on systems whose C and C++ libraries are as new as those of Debian 12.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - run: git config --global --add safe.directory "$PWD"
      - run: make dist
      - name: The installed package passes the self-test
        run: |
          apt-get install -y ./target/dist/*.deb
          cd /
          setpriv --reuid sprawl --regid sprawl --clear-groups \
            sprawl --config /etc/sprawl/sprawl.toml &
          curl -fs --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:9070/health/ready
          sprawlctl test
          kill $!
          wait $!
      - name: The installed simulator verifies a layout
        run: |
          cd /
          sprawl-sim verify --nodes 9 --zones 3 --replication 3 --seeds 1
      - name: Seeds have their recorded hashes on this architecture
        if: github.event_name == 'push'
        run: sprawl-sim check-determinism --seeds 8 --golden
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ matrix.runner }}
          path: |
            target/dist/*.tar.gz
            target/dist/*.deb
          if-no-files-found: error

  images:
    needs: version
    strategy:
      matrix:
        image: [sprawl, sprawl-operator]
        architecture: [amd64, arm64]
        include:
          - { image: sprawl, dockerfile: deploy/docker/Dockerfile, context: . }
          - image: sprawl-operator
            dockerfile: deploy/operator/Dockerfile
            context: deploy/operator
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      VERSION: ${{ needs.version.outputs.version }}
      IMAGE: ${{ matrix.image }}:${{ needs.version.outputs.version }}-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v6
      - run: |
          docker build -f ${{ matrix.dockerfile }} -t "$IMAGE" \
            --build-arg "SPRAWL_COMMIT=${GITHUB_SHA:0:8}" \
            --label "org.opencontainers.image.version=$VERSION" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            ${{ matrix.context }}
          docker run --rm "$IMAGE" --help
          docker save -o image.tar "$IMAGE"
      - name: The Compose cluster passes the self-test
        if: matrix.image == 'sprawl'
        env:
          COMPOSE_FILE: deploy/docker/compose.yaml
        run: |
          export SPRAWL_IMAGE=$IMAGE
          trap 'docker compose logs --tail 50' ERR
          docker compose up --no-build --wait --wait-timeout 180
          docker compose exec -T node-1 sprawlctl test
          docker compose down --volumes
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.image }}-${{ matrix.architecture }}
          path: image.tar
          retention-days: 1

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    env:
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
      - uses: azure/setup-helm@v4
      - name: Package the chart, with the published image as its default
        run: |
          yq -i '.image.repository = strenv(REGISTRY) + "/sprawl"' deploy/helm/sprawl/values.yaml
          helm lint --strict deploy/helm/sprawl
          helm package deploy/helm/sprawl --destination target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: release-chart
          path: target/dist/*.tgz
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [version, packages, images, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          path: images
      - name: Log in
        env:
          USERNAME: ${{ vars.REGISTRY_USERNAME || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          docker login "${REGISTRY%%/*}" -u "$USERNAME" --password-stdin <<<"$PASSWORD"
          helm registry login "${REGISTRY%%/*}" -u "$USERNAME" --password-stdin <<<"$PASSWORD"
      - name: Images and chart
        run: |
          for name in sprawl sprawl-operator; do
            image=$name:$VERSION
            for architecture in amd64 arm64; do
              docker load -i "images/image-$name-$architecture/image.tar"
              docker tag "$image-$architecture" "$REGISTRY/$image-$architecture"
              docker push "$REGISTRY/$image-$architecture"
            done
            docker buildx imagetools create -t "$REGISTRY/$image" "$REGISTRY/$image"-{amd64,arm64}
          done
          helm push "dist/sprawl-$VERSION.tgz" "oci://$REGISTRY/charts"
      - name: Release
        working-directory: dist
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum sprawl* >SHA256SUMS
          options=(--verify-tag --generate-notes --title "Sprawl $VERSION")
          [[ $VERSION != *-* ]] || options+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${options[@]}" sprawl* SHA256SUMS
