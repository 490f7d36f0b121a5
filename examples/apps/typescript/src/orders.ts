import { Controller, Get, Post, Req, UseGuards } from '@nestjs/common';
import { checkOut, type Order } from './checkout.js';
import { text } from './errors.js';
import { LoginGuard, type UserRequest } from './login.js';
import { db } from './services.js';

@Controller('orders')
@UseGuards(LoginGuard)
export class Orders {
  @Post()
  create(@Req() { user, body, headers }: UserRequest): Promise<Order> {
    const cart = { userId: user.id, item: text(body, 'item'), card: text(body, 'card') };
    return checkOut(cart, { key: headers['idempotency-key'], principal: user.id });
  }

  @Get()
  async list(@Req() { user }: UserRequest): Promise<Order[]> {
    return db('orders').where('user_id', user.id);
  }
}
