import { type ArgumentsHost, BadRequestException, Catch, type ExceptionFilter, HttpException } from '@nestjs/common';
import type { Response } from 'express';
import { httpAnswer, SemelError } from 'semel';

const TEXT_LENGTH_MAX = 200;

/** Returns a member of a request's body, or answers 400. */
export function text(body: Record<string, unknown> | undefined, name: string): string {
  const value = body?.[name];
  if (typeof value === 'string' && value && value.length <= TEXT_LENGTH_MAX && !value.includes('\0')) return value;
  throw new BadRequestException(`${name} must be text of 1 to ${TEXT_LENGTH_MAX} characters`);
}

/** Answers Semel's errors, and gives every other one the shop's JSON format. */
@Catch()
export class ErrorFilter implements ExceptionFilter {
  catch(error: unknown, host: ArgumentsHost): void {
    const response = host.switchToHttp().getResponse<Response>();
    if (error instanceof HttpException) {
      response.status(error.getStatus()).json({ error: error.message });
    } else if (error instanceof SemelError) {
      const { status, headers, body } = httpAnswer(error);
      if (status >= 500) console.error(error);
      response.status(status).set(headers).send(body);
    } else {
      console.error(error);
      response.status(500).json({ error: 'Internal error' });
    }
  }
}
