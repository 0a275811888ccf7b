# The Debian package. make release fills in the variables; STAGE is a folder with
# all that is made for it.
name: kvca
arch: ${ARCH}
platform: linux
version: ${DEB_VERSION}
version_schema: none
section: net
priority: optional
maintainer: KVCA maintainers <kvca@packages.invalid>
license: Apache-2.0
description: |-
  LLM gateway that routes by KV cache
  In front of a fleet of inference servers (vLLM, SGLang, TGI, llama.cpp) it
  sends each request to the server that most likely still holds the KV cache of
  its prompt. Several nodes route as one, without an external store.
depends: [adduser]
recommends: [ca-certificates]
deb:
  compression: xz
overrides:
  deb:
    scripts:
      postinstall: .deploy/debian/postinst
      preremove: .deploy/debian/prerm
      postremove: .deploy/debian/postrm
contents:
  - {src: "${STAGE}/kvca", dst: /usr/bin/kvca, expand: true, file_info: {mode: 0755}}
  - {src: "${STAGE}/kvca.service", dst: /usr/lib/systemd/system/kvca.service, expand: true, file_info: {mode: 0644}}
  - {src: .deploy/kvca.yaml, dst: /etc/kvca/kvca.yaml, type: config|noreplace, file_info: {mode: 0644}}
  - {src: "${STAGE}/kvca.bash", dst: /usr/share/bash-completion/completions/kvca, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/_kvca", dst: /usr/share/zsh/vendor-completions/_kvca, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/kvca.fish", dst: /usr/share/fish/vendor_completions.d/kvca.fish, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/copyright", dst: /usr/share/doc/kvca/copyright, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/changelog.gz", dst: /usr/share/doc/kvca/changelog.gz, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/README.md.gz", dst: /usr/share/doc/kvca/README.md.gz, expand: true, file_info: {mode: 0644}}
  - {src: "${STAGE}/NOTICE.gz", dst: /usr/share/doc/kvca/NOTICE.gz, expand: true, file_info: {mode: 0644}}
