# An image that has nothing but the program and its licenses. Build the program first:
#
#   node/packaging/static.sh
#   docker build -t rumormill -f node/packaging/Dockerfile target/static
#   docker run --rm --network host -v rumormill:/data rumormill join rumor5Fx…
#
# The node runs as root. For another user, add `--user "$(id -u)"`, and mount a folder of that user as /data.
FROM scratch
COPY rumormill /rumormill
COPY LICENSE-* /licenses/
# The node's identity, its ledger and the models.
ENV XDG_DATA_HOME=/data
VOLUME /data
WORKDIR /data
ENTRYPOINT ["/rumormill"]
CMD ["local"]
