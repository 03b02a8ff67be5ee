# The build context is the directory `image` of a release, which context.sh assembles:
#
#   docker build --tag localhost/latitude:0.7.0 RELEASE_DIR/image
#
# To build the image of an ARM release on x86-64, add `--platform linux/arm64`.
FROM scratch

COPY etc /etc
# The loader is in /lib on ARM, and in /lib64 on x86-64.
COPY lib /lib
COPY lib64 /lib64
COPY usr /usr
# A new named volume inherits the owner of /var/lib/latitude.
COPY --chown=65532:65532 var /var
COPY --chown=65532:65532 tmp /tmp

# Kubernetes can verify `runAsNonRoot` only for a numeric user.
USER 65532:65532
ENV PATH=/usr/bin LATITUDE_STORE=/var/lib/latitude
EXPOSE 7400
ENTRYPOINT ["/usr/bin/latitude"]
CMD ["start"]
