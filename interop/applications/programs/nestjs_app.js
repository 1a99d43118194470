// A NestJS microservice, and a client that alternates between events and requests. See count.py.
require("reflect-metadata");
const { appendFileSync, existsSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Controller, Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { ClientProxyFactory, Ctx, EventPattern, MessagePattern, Payload, Transport } = require("@nestjs/microservices");
const { lastValueFrom, timeout } = require("rxjs");

const record = (kind, number) => appendFileSync(kind, `${number} ${Date.now() / 1000}\n`);
const options = {
  urls: process.env.NODES.split(",").map((node) => `amqp://${node}`),
  queue: "nestjs",
  queueOptions: { durable: false },
};

class Handlers {
  async event({ number }, context) {
    if (number === 11 && !existsSync("hung")) {
      record("hung", number);
      await sleep(1000 * (process.env.HANG_S ?? 0));
    }
    record("done", number);
    context.getChannelRef().ack(context.getMessage());
  }

  async request(data, context) {
    await this.event(data, context);
    return data;
  }
}

async function work() {
  // NestJS does not catch the failure of a reply whose connection is lost, which ends the process.
  process.on("unhandledRejection", console.error);
  // Calling the decorators saves a TypeScript compiler.
  const { prototype } = Handlers;
  for (const [name, Pattern] of [["event", EventPattern], ["request", MessagePattern]]) {
    Payload()(prototype, name, 0);
    Ctx()(prototype, name, 1);
    Pattern(name)(prototype, name, Object.getOwnPropertyDescriptor(prototype, name));
  }
  Controller()(Handlers);
  class Application {}
  Module({ controllers: [Handlers] })(Application);
  const settings = { transport: Transport.RMQ, options: { ...options, noAck: false } };
  await (await NestFactory.createMicroservice(Application, settings)).listen();
}

async function produce() {
  const client = ClientProxyFactory.create({ transport: Transport.RMQ, options });
  for (let number = 0; !existsSync("stop"); number++) {
    try {
      const result = number % 2 ? client.send("request", { number }) : client.emit("event", { number });
      await lastValueFrom(result.pipe(timeout(5000)));
      record("sent", number);
    } catch (error) {
      console.error(String(error));
      record("failed", number);
    }
    await sleep(50);
  }
  await client.close();
}

(process.argv[2] === "worker" ? work : produce)();
