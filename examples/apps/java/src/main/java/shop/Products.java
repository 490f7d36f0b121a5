package shop;

import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Modifying;
import org.springframework.data.jpa.repository.Query;

interface Products extends JpaRepository<Product, String> {
    /** Returns 0 if the product is sold out. */
    @Modifying
    @Query("update Product set stock = stock - 1 where name = :name and stock > 0")
    int takeOne(String name);

    @Modifying
    @Query("update Product set stock = stock + 1 where name = :name")
    int putBack(String name);
}
