# Builds the image of compose.yaml from a clone. It has the layout of image.py's.
FROM docker.io/library/debian:trixie-slim AS base
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*

FROM base AS build
RUN apt-get update && apt-get install -y binutils git make curl
COPY --from=docker.io/mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
WORKDIR /src
COPY . .
# The bundle is a link into the build cache, which the next stage does not have.
RUN make ml-bundle && cp -a build/out/ml-bundle/learning/. build/out/freeze/neurocache/learning

FROM base
COPY --from=build /src/build/out/freeze/neurocache /usr/lib/neurocache
RUN ln -s ../lib/neurocache/neurocache /usr/bin/neurocache \
    && install -d -m 700 -o 65532 -g 65532 /var/lib/neurocache
USER 65532:65532
ENV STATE_DIRECTORY=/var/lib/neurocache
VOLUME /var/lib/neurocache
ENTRYPOINT ["neurocache"]
CMD ["serve"]
