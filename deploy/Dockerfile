# The same image as `scripts/package image` builds. From the root of a checkout:
#   docker build --file deploy/Dockerfile --tag localhost/semel:0.8.0 .
FROM docker.io/library/rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends binutils ca-certificates nginx-light python3
RUN rustup component add llvm-tools
WORKDIR /src
COPY . .
RUN scripts/package --out packages rootfs && mkdir rootfs && tar -xf packages/*.rootfs.tar -C rootfs

FROM scratch
COPY --from=build /src/rootfs/ /
USER 65532:65532
ENV PATH=/usr/bin
WORKDIR /var/lib/semel
EXPOSE 7171 7172 7173
ENTRYPOINT ["/usr/bin/semel"]
CMD ["--help"]
