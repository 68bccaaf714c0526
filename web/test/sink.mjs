// A mail relay (port 2526) and a proxy (port 3129) that print what they receive, and forward nothing. The argument is their address.
import { createServer } from "node:net";
import { createInterface } from "node:readline";

function serve(port, greeting, replyTo) {
  const server = createServer((socket) => {
    const session = {};
    socket.on("error", () => undefined).write(greeting);
    createInterface({ input: socket, crlfDelay: Number.POSITIVE_INFINITY })
      .on("error", () => undefined)
      .on("line", (line) => {
        console.log(line);
        socket.write(replyTo(line, session));
      });
  });
  return new Promise((resolve) => server.listen(port, process.argv[2], resolve));
}

await serve(2526, "220 sink\r\n", (line, session) => {
  if (session.isInBody && line !== ".") return "";
  session.isInBody = line === "DATA";
  return `${{ DATA: 354, QUIT: 221 }[line] ?? 250} OK\r\n`;
});
await serve(3129, "", (line) => (line === "" ? "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n" : ""));
console.log("listening");
