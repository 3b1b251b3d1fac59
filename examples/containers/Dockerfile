# From the project's root:
#
#   docker build -f examples/containers/Dockerfile -t dqlite-node .                   dqlite-node, dqlite-run, the libraries and curl
#   docker build -f examples/containers/Dockerfile -t dqlite-node --target minimal .  nothing but dqlite-node
FROM rust:1-trixie AS source
RUN apt-get update && apt-get install -y --no-install-recommends libsqlite3-dev musl-tools protobuf-compiler
WORKDIR /src
COPY . .

# A new volume gets the owner of the directory that it is mounted on. `dqlite-node load` needs /tmp.
FROM source AS static
RUN make static-musl && install -D dist/musl/dqlite-node /out/usr/local/bin/dqlite-node \
    && install -d -o 9001 -g 9001 /out/var/lib/dqlite /out/etc/dqlite && install -d -m 1777 /out/tmp

FROM source AS libraries
RUN make install DESTDIR=/out && rm /out/usr/local/lib/*.a

FROM scratch AS minimal
COPY --from=static /out /
COPY --from=source /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER 9001:9001
# A subdirectory, since the root of a volume may belong to another user or have other files.
ENV DQLITE_NODE_DATA=/var/lib/dqlite/node
ENV DQLITE_NODE_BIND=0.0.0.0:9001
ENV DQLITE_NODE_METRICS=0.0.0.0:9100
VOLUME /var/lib/dqlite
EXPOSE 9001 9100
ENTRYPOINT ["dqlite-node"]

FROM debian:trixie-slim
# curl is for health checks, and the CAs for an archive in S3.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl libsqlite3-0 && rm -rf /var/lib/apt/lists/*
COPY --from=static /out/usr/local/bin /usr/local/bin
COPY --from=libraries /out/usr/local/bin /usr/local/bin
COPY --from=libraries /out/usr/local/lib /usr/local/lib
RUN ldconfig && install -d -o 9001 -g 9001 /var/lib/dqlite /etc/dqlite
USER 9001:9001
ENV DQLITE_NODE_DATA=/var/lib/dqlite/node
ENV DQLITE_NODE_BIND=0.0.0.0:9001
ENV DQLITE_NODE_METRICS=0.0.0.0:9100
VOLUME /var/lib/dqlite
EXPOSE 9001 9100
ENTRYPOINT ["dqlite-node"]
