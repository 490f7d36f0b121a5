package main

import (
	"context"
	"errors"
	"time"

	"github.com/semel-db/semel/clients/go/semelsql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

const poolSize = 5

type User struct {
	ID           uint
	Name         string `gorm:"size:64;uniqueIndex"`
	PasswordHash []byte
}

type Session struct {
	TokenHash string `gorm:"size:64;primaryKey"`
	UserID    uint
	ExpiresAt time.Time
}

type Product struct {
	Name  string `gorm:"size:64;primaryKey"`
	Stock int
}

type Order struct {
	ID        uint
	Customer  string
	Cancelled bool
	Cart
}

func openDatabase(url string) (*gorm.DB, error) {
	if url == "" {
		return nil, errors.New("set DATABASE_URL to a PostgreSQL URL")
	}
	db, err := gorm.Open(postgres.Open(url), &gorm.Config{TranslateError: true, Logger: logger.Discard})
	if err != nil {
		return nil, err
	}
	pool, err := db.DB()
	if err != nil {
		return nil, err
	}
	pool.SetMaxOpenConns(poolSize)
	pool.SetMaxIdleConns(poolSize)
	return db, nil
}

func (s *Shop) migrate(ctx context.Context) error {
	db := s.db.WithContext(ctx)
	if err := db.AutoMigrate(&User{}, &Session{}, &Product{}, &Order{}); err != nil {
		return err
	}
	if err := db.Exec(semelsql.Schema).Error; err != nil {
		return err
	}
	return db.Attrs(Product{Stock: 1000}).FirstOrCreate(&Product{Name: "book"}).Error
}
