package shop;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import java.io.IOException;
import java.time.Duration;
import org.junit.jupiter.api.Test;

class OrdersTest extends ShopFixture {
    @Test
    void aRetryNeedsALoginAndGetsItsOwnOrder() throws IOException {
        Browser browser = new Browser(port, "a");
        String first = browser.order("1").body();
        browser.logOut();
        assertEquals(401, browser.order("1").statusCode());
        assertEquals(first, new Browser(port, "a").order("1").body());
        assertNotEquals(first, new Browser(port, "b").order("1").body());
        assertEffects(2);
    }

    @Test
    void aSoldOutOrderRollsBackAndItsRefusalReplays() throws IOException {
        Browser browser = new Browser(port, "a");
        sql.execute("UPDATE product SET stock = 0");
        assertEquals(422, browser.order("1").statusCode());
        sql.execute("UPDATE product SET stock = 1");
        assertEquals(422, browser.order("1").statusCode());
        assertEquals(201, browser.order("2").statusCode());
        assertEffects(1);
    }

    @Test
    void aDeclinedCardCancelsItsOrder() throws IOException {
        assertEquals(422, new Browser(port, "a").order("1", "declined").statusCode());
        assertEquals(9, sql.queryForObject("SELECT stock FROM product", int.class));
        assertEffects(0);
    }

    @Test
    void aCrashDoesNotOrderTwice() throws IOException {
        Browser browser = new Browser(port, "a");
        semel.crashAfterEffect();
        browser.order("1");
        await().atMost(Duration.ofMinutes(2)).until(() -> browser.order("1").statusCode() == 201);
        assertEffects(1);
    }

    @Test
    void nothingIsOrderedWhileTheStoreIsDown() throws IOException {
        Browser browser = new Browser(port, "a");
        semel.storeDown(() -> assertEquals(503, browser.order("1").statusCode()));
        assertEffects(0);
    }
}
