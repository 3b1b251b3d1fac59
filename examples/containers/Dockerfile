# dqlite-node, dqlite-run and the libraries. From the project's root:
#
#   docker build -f examples/containers/Dockerfile -t dqlite-node .
FROM rust:1-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends libsqlite3-dev protobuf-compiler
WORKDIR /src
COPY . .
RUN make install install-programs DESTDIR=/out && rm /out/usr/local/lib/*.a

FROM debian:trixie-slim
# curl is for health checks.
RUN apt-get update && apt-get install -y --no-install-recommends curl libsqlite3-0 && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/usr/local/bin /usr/local/bin
COPY --from=build /out/usr/local/lib /usr/local/lib
# A new volume gets the owner of the directory that it is mounted on.
RUN ldconfig && install -d -o 9001 -g 9001 /var/lib/dqlite /etc/dqlite
USER 9001:9001
# A subdirectory, since the root of a volume may belong to another user or have other files.
ENV DQLITE_NODE_DATA=/var/lib/dqlite/node
ENV DQLITE_NODE_BIND=0.0.0.0:9001
ENV DQLITE_NODE_METRICS=0.0.0.0:9100
VOLUME /var/lib/dqlite
EXPOSE 9001 9100
ENTRYPOINT ["dqlite-node"]
