/** Names the cause of a connection that has failed because of TLS. */

import { connect } from "node:net";

const CAUSES: [RegExp, string][] = [
  [/alert certificate expired/, "it reports that our certificate has expired, or is not valid yet"],
  [/alert certificate revoked/, "it reports that our certificate is revoked: issue a new one"],
  [/alert unknown ca|alert decrypt error/, "it reports that another authority signed our certificate"],
  [/alert access denied/, "it refuses the name in our certificate: a client's has one common name, and not the nodes'"],
  [/alert unsupported certificate/, "it refuses our certificate, which lacks the extended key usage clientAuth"],
  [/wrong version number|packet length too long/, "it does not speak TLS: is it a node without --certs?"],
  [
    /unable to verify the first|unable to get (local )?issuer|self.signed certificate|certificate signature failure/,
    "its certificate is signed by another authority than `ca`, or its file lacks an intermediate certificate",
  ],
  [/certificate has expired/, "its certificate has expired, or the clock of this machine is wrong"],
  [
    /certificate is not yet valid/,
    "its certificate is not valid yet: the clock of this machine, or of the one that issued it, is wrong",
  ],
];
/** The errors of `Tls`, within gRPC's text. */
const OWN = /: (its certificate .*?)(\. Resolution note|$)/s;

const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const TLS_ALERT = 0x15;
const PROBE_MS = 2000;

export const SPEAKS_TLS = "the node speaks TLS: add ?ca=FILE to the URL";

/** Translates gRPC's text. Any other text stays as it is. */
export function cause(details: string): string {
  return OWN.exec(details)?.[1] ?? CAUSES.find(([pattern]) => pattern.test(details))?.[1] ?? details;
}

/** Whether gRPC's text is that of a connection that has failed after TCP had connected. */
export function isHandshakeFailure(details: string): boolean {
  return details.startsWith("No connection established") && !/connect E[A-Z]+|AggregateError/.test(details);
}

/** Whether a node replies to plaintext with a TLS alert. */
export function speaksTls(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port, timeout: PROBE_MS });
    const end = (isTls: boolean) => {
      socket.destroy();
      resolve(isTls);
    };
    for (const event of ["timeout", "error", "close"]) socket.on(event, () => end(false));
    socket.once("data", (reply: Buffer) => end(reply[0] === TLS_ALERT));
    socket.write(PREFACE);
  });
}
