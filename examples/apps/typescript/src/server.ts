import { createApp } from './app.js';
import { semel } from './services.js';

const app = await createApp();
await app.enableShutdownHooks().listen(process.env.PORT ?? 3000, '127.0.0.1');
console.log(`listening on ${await app.getUrl()}`);
semel.startWorker();
