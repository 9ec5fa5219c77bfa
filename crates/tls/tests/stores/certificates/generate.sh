#!/usr/bin/env bash
# Writes the files of this directory, valid for a hundred years, with OpenSSL 3. Each key store has a key and its chain, for the
# host localhost; trust.pem has the trusted CAs. The prefix says what a listener does with the client certificate:
#   accept-  Kafka and Ottla accept it    reject-  both reject it    strict-  Kafka accepts it, and Ottla does not
# The files crl-* are for the revocation tests.
set -euo pipefail
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"
rm -f "$out"/*.pem "$out"/*.der

CA=$'basicConstraints=critical,CA:TRUE\n'
LEAF=$'subjectAltName=DNS:localhost\n'
P256="EC -pkeyopt ec_paramgen_curve:P-256"
LONG_AGO="-startdate 20200101000000Z -enddate 20200201000000Z"
serial=4096

# A configuration for `openssl ca`, which can set dates and write CRLs.
config() { # issuer
    touch "$1.index"
    printf '[ca]\ndefault_ca=own\n[own]\ndatabase=%s.index\nserial=serial\nnew_certs_dir=.\ndefault_md=default\n' "$1"
    printf 'policy=any\nunique_subject=no\nprivate_key=%s.key\n[any]\n' "$1"
}

# Variables: key (type), subject, options (of `openssl ca`). Without extensions it is of version 1.
issue() { # name issuer extensions
    # shellcheck disable=SC2086 # lists of options
    [ -f "$1.key" ] || openssl genpkey -quiet -algorithm ${key:-$P256} -out "$1.key"
    openssl req -new -key "$1.key" -subj "${subject:-/O=Ottla/CN=$1}" -out request
    printf '%X\n' $((serial += 1)) > serial
    local signer=(-cert "$2.crt") extensions=()
    [ "$1" != "$2" ] || signer=(-selfsign)
    [ -z "$3" ] || extensions=(-extfile extensions)
    printf '%s\n' "$3" > extensions
    config "$2" > config
    # shellcheck disable=SC2086
    openssl ca -batch -notext -preserveDN -config config -in request -out "$1.crt" -days 36500 "${signer[@]}" \
        "${extensions[@]}" ${options:-} 2> log || { cat log; exit 1; }
    # The chain leaves out the root.
    if [ "$1" = "$2" ]; then : > "$1.chain"; else cat "$1.crt" "$2.chain" > "$1.chain"; fi
}
root() { issue "$1" "$1" "${2-$CA}"; cat "$1.crt" >> "$out/trust.pem"; }
client() {
    issue "$1" "$2" "${3-$LEAF}"
    if [ "$1" = "$2" ]; then cat "$1.key" "$1.crt"; else cat "$1.key" "$1.chain"; fi > "$out/$1.pem"
}

root root
issue issuing root "$CA"
client accept-usual root
client accept-below-intermediate issuing

# Keys and signatures.
key="EC -pkeyopt ec_paramgen_curve:P-384" client accept-p384 root
key="EC -pkeyopt ec_paramgen_curve:P-521" client accept-p521 root
key=RSA client accept-rsa root
key=RSA-PSS client accept-rsa-pss-key root
key=ED25519 client accept-ed25519 root
key=ED448 client accept-ed448 root
options="-md sha512" client accept-ecdsa-sha512 root
key="EC -pkeyopt ec_paramgen_curve:P-521" root p521
options="-md sha512" client accept-p521-ca p521
key=RSA root rsa
options="-md sha256 -sigopt rsa_padding_mode:pss" client accept-rsa-pss-signature rsa
options="-md sha1" client strict-sha1 rsa
key="RSA -pkeyopt rsa_keygen_bits:1024" root rsa1024
client strict-rsa1024-ca rsa1024

# Extensions of the client's certificate.
client accept-version1 root ""
client accept-version1-below-intermediate issuing ""
client accept-ca-true root "$LEAF$CA"
client accept-any-usage root "${LEAF}extendedKeyUsage=anyExtendedKeyUsage"
client accept-critical-policies root "${LEAF}certificatePolicies=critical,1.2.3.4"
client accept-netscape root "${LEAF}nsCertType=client,server"
client accept-uuid-extension root "${LEAF}2.25.329800735698586629295641978511506172918=ASN1:NULL"
client reject-key-usage root "${LEAF}keyUsage=keyEncipherment,keyAgreement"
client reject-server-usage root "${LEAF}extendedKeyUsage=serverAuth"
client reject-netscape-server root "${LEAF}nsCertType=server"
client reject-unknown-critical root "${LEAF}1.2.3.4=critical,ASN1:NULL"
options=$LONG_AGO client reject-expired root
options="-startdate 21000101000000Z" client reject-not-yet-valid root

# Intermediate CAs.
issue constrained root "${CA}nameConstraints=critical,permitted;dirName:own,permitted;DNS:localhost"$'\n[own]\nO=Ottla'
client accept-name-constraints constrained
subject=/O=Other/CN=a client reject-name-constraints constrained
issue for-servers root "${CA}extendedKeyUsage=serverAuth"
client accept-ca-for-servers for-servers
issue policy root "${CA}certificatePolicies=1.2.3.4"$'\npolicyConstraints=critical,requireExplicitPolicy:0'
client strict-explicit-policy policy "${LEAF}certificatePolicies=1.2.3.4"
client reject-explicit-policy policy
issue last root "basicConstraints=critical,CA:TRUE,pathlen:0"
issue too-deep last "$CA"
client reject-path-length too-deep
client reject-issued-by-client accept-usual
client reject-issued-by-version1 accept-version1
options=$LONG_AGO issue expired-issuing root "$CA"
client reject-expired-intermediate expired-issuing

# Trust anchors.
issue foreign foreign "$CA"
client reject-unknown-ca foreign
subject=/O=Ottla/CN=root issue impostor impostor "$CA"
client reject-impostor impostor ""
subject=/O=Ottla/CN=root root same-name
client accept-second-ca-of-a-name same-name ""
subject=/O=Ottla/CN=root client accept-version1-namesake root ""
subject=/O=Ottla/CN=root client reject-forged-namesake impostor ""
subject=/O=Ottla/CN=root options=$LONG_AGO client reject-expired-namesake root ""
subject=/O=Ottla/CN=rsa key=RSA options="-md sha1" client strict-sha1-namesake rsa ""
options=$LONG_AGO root expired-root
client accept-expired-root expired-root
root version1-root ""
client accept-version1-root version1-root
issue trusted-issuing foreign "$CA"
cat trusted-issuing.crt >> "$out/trust.pem"
issue also-trusted root "$CA"
cat also-trusted.crt >> "$out/trust.pem"
client accept-two-anchors also-trusted
client accept-trusted-intermediate trusted-issuing
options=$LONG_AGO client accept-pinned foreign
cat accept-pinned.crt >> "$out/trust.pem"
client reject-issued-by-pinned accept-pinned
subject=/O=Ottla/CN=accept-pinned client reject-name-of-pinned foreign
cp accept-pinned.key reject-pinned-renewed.key
subject=/O=Ottla/CN=accept-pinned client reject-pinned-renewed reject-pinned-renewed
root constrained-root "${CA}nameConstraints=permitted;DNS:example.com"
client strict-constrained-root constrained-root

# CRLs. Without extensions they are of version 1.
crl() { # name issuer extensions revoked...
    : > "$2.index"
    { config "$2"; printf '[list]\n%s\n' "$3"; } > config
    for revoked in "${@:4}"; do openssl ca -config config -cert "$2.crt" -revoke "$revoked.crt" 2> log; done
    # shellcheck disable=SC2086
    openssl ca -config config -cert "$2.crt" -gencrl -crldays 36500 ${3:+-crlexts list} ${options:-} -out "$out/crl-$1.pem" 2> log
}
point() { printf 'issuingDistributionPoint=critical,@point\n[point]\n%s' "$1"; }
client crl-client root "${LEAF}crlDistributionPoints=URI:ldap://ca.example/root,URI:http://ca.example/root"
crl root root "" accept-p384
crl revokes root "" crl-client accept-version1
openssl crl -in "$out/crl-revokes.pem" -outform DER -out "$out/crl-revokes.der"
crl issuing issuing ""
crl revokes-issuing root "" issuing also-trusted
crl also-trusted also-trusted ""
crl revokes-pinned foreign "" accept-pinned
crl impostor impostor ""
options="-crl_lastupdate 20200101000000Z -crl_nextupdate 20200201000000Z" crl expired root ""
crl delta root "2.5.29.27=critical,ASN1:INTEGER:1"
crl own-partition root "$(point fullname=URI:http://ca.example/root)"
crl other-partition root "$(point fullname=URI:http://ca.example/other)"
crl only-cas root "$(point onlyCA=TRUE)"
crl some-reasons root "$(point onlysomereasons=keyCompromise)"
