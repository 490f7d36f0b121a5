import { type INestApplication, Module, type OnApplicationShutdown } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import compression from 'compression';
import { SemelModule } from 'semel/nestjs';
import { ErrorFilter } from './errors.js';
import { Accounts } from './login.js';
import { Orders } from './orders.js';
import { closeServices, semel } from './services.js';

@Module({ imports: [SemelModule.forRoot({ client: semel })], controllers: [Accounts, Orders] })
class Shop implements OnApplicationShutdown {
  onApplicationShutdown(): Promise<void> {
    return closeServices();
  }
}

export async function createApp(): Promise<INestApplication> {
  const app = await NestFactory.create(Shop, { logger: ['error', 'warn'] });
  return app.use(compression({ threshold: 0 })).useGlobalFilters(new ErrorFilter());
}
