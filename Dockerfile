# The image contains only a statically linked binary, which runs as a non-root user.
# The binary is the store alone. With `--build-arg STUDY=1`, the binary also has the study tools.
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
ARG STUDY
RUN binary=$(deploy/build.sh ${STUDY:+--study} -C target-feature=+crt-static -C strip=symbols) \
    && install -D "$binary" image/usr/local/bin/chinwag \
    && install -d -m 1777 image/tmp \
    && install -d -o 65532 -g 65532 image/data image/etc/chinwag \
    && echo 'hosts: files dns' >image/etc/nsswitch.conf

FROM scratch
COPY --from=build /source/image/ /
USER 65532:65532
WORKDIR /data
EXPOSE 7001/udp
ENTRYPOINT ["/usr/local/bin/chinwag"]
CMD ["--help"]
