// Calls an SQS endpoint with the AWS SDK for JavaScript, like call_boto3.py. This SDK compares the checksums of messages.
const { createInterface } = require("node:readline");
const sdk = require("@aws-sdk/client-sqs");

const withBytes = (name, value) => (name === "BinaryValue" ? Buffer.from(value, "base64") : value);
const withText = (name, value) => (name === "BinaryValue" ? Buffer.from(Object.values(value)).toString("base64") : value);

async function main() {
  const client = new sdk.SQSClient({});
  for await (const line of createInterface({ input: process.stdin })) {
    const [action, parameters] = JSON.parse(line, withBytes);
    let outcome;
    try {
      outcome = { result: await client.send(new sdk[`${action}Command`](parameters)) };
    } catch (error) {
      outcome = { error: error.name, code: error.Error?.Code ?? error.Code ?? "", message: error.message, all: error };
    }
    console.log(JSON.stringify(outcome, withText));
  }
}

main();
