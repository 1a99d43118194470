// The patterns for amqplib.
const amqp = require("amqplib");

const uris = process.argv.slice(2);
let calls = 0;

async function listen(channel, handle) {
  const { queue } = await channel.assertQueue("", { exclusive: true });
  await channel.consume(queue, (message) => message && handle(`${message.content}`), { noAck: true });
  return queue;
}

async function subscriber(channel) {
  const queue = await listen(channel, (number) => console.log("subscriber", number));
  await channel.bindQueue(queue, "events", "");
}

async function rpc(channel) {
  let timer;
  const call = () => channel.sendToQueue("calls", Buffer.from(`${calls++}`), { replyTo });
  const replyTo = await listen(channel, (number) => {
    console.log("rpc", number);
    timer = setTimeout(call, 500);
  });
  channel.on("close", () => clearTimeout(timer));
  call();
}

async function run(pattern) {
  for (let attempt = 0; ; attempt++) {
    try {
      const connection = await amqp.connect(uris[attempt % uris.length]);
      const closed = new Promise((resolve) => connection.on("close", resolve).on("error", resolve));
      await pattern(await connection.createChannel());
      console.log(pattern.name, "connected");
      await closed;
    } catch (error) {
      console.error(`${error}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

run(subscriber);
run(rpc);
