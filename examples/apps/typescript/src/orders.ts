import { Controller, Get, Post, Req, UseGuards } from '@nestjs/common';
import type { Steps } from 'semel';
import { CurrentSteps, Idempotent } from 'semel/nestjs';
import { checkOut, type Order } from './checkout.js';
import { text } from './errors.js';
import { LoginGuard, type UserRequest } from './login.js';
import { db } from './services.js';

@Controller('orders')
@UseGuards(LoginGuard)
export class Orders {
  @Post()
  @Idempotent({ steps: true, keepRequest: true })
  create(@Req() { user, body }: UserRequest, @CurrentSteps() steps: Steps): Promise<Order> {
    return checkOut(user.id, text(body, 'item'), steps);
  }

  @Get()
  async list(@Req() { user }: UserRequest): Promise<Order[]> {
    return db('orders').where('user_id', user.id);
  }
}
